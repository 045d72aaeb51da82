"""Founds a network on three cloud servers that are known only by names, with the commands of docs/network.md.

Each server has a private address behind a 1:1 NAT, and gets its certificate from
Pebble. Afterwards two servers get new addresses, one gets a wrong DNS record, and one closes its ports.
"""

import json
import re
import shlex
import sys
import time
from collections.abc import Callable

from certificates import trust
from laptop import Laptop, steps_of
from network import Lab, require, until
from nodes import Client, NodeProcess

from nat.internet import BOOT, Internet, Site
from nat.name_server import Name, NameServer

# The sites, in the order of the manual's addresses 203.0.113.1 to 203.0.113.3.
SERVERS = ["one", "two", "three"]
DOMAIN = "club.example"
ACME = f"https://acme.{DOMAIN}:14000"

# Seconds until the network must have followed a change.
FOLLOWED = 90
# Seconds until `network status` must show closed ports, and open ones again.
SHOWN = 180


def with_names(text: str) -> str:
    return re.sub(r"203\.0\.113\.([1-3])\b", lambda found: f"{SERVERS[int(found[1]) - 1]}.{DOMAIN}", text)


def with_manual_addresses(text: str) -> str:
    return re.sub(rf"(\w+)\.{DOMAIN}", lambda found: f"203.0.113.{SERVERS.index(found[1]) + 1}", text)


class Cloud(Internet):
    """The servers, their name server and certificate authority, and the operator's laptop."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.dns = NameServer(self)
        self.dns.names[f"acme.{DOMAIN}"] = Name([BOOT])
        self.servers = {name: self.site("cloud", name) for name in SERVERS}
        self.nodes = {name: Client(site) for name, site in self.servers.items()}
        self.laptop = Laptop(lab, self.site("port_restricted", "laptop"))
        for name, site in self.servers.items():
            self.point_name(name, site)
            self.laptop.add_server(site, f"[http.acme]\ndirectory = '{ACME}/dir'\n", f"{name}.{DOMAIN}")
        self.start_acme()

    def point_name(self, server: str, site: Site) -> None:
        self.dns.names[f"{server}.{DOMAIN}"] = Name([site.address])

    def start_acme(self) -> None:
        site = self.boot_site
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=acme -keyout acme.key"
        request += f" -out acme.pem -addext subjectAltName=DNS:acme.{DOMAIN} -addext basicConstraints=CA:FALSE"
        site.run(*request.split())
        trust(site.folder / "acme.pem")
        addresses = {"listenAddress": ":14000", "managementListenAddress": ":15000", "tlsPort": 443, "httpPort": 80}
        config = {"pebble": {**addresses, "certificate": "acme.pem", "privateKey": "acme.key"}}
        (site.folder / "pebble.json").write_text(json.dumps(config))

        site.start(
            "pebble", "env", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "pebble", "-config", "pebble.json"
        )
        root = until("the ACME server", lambda: site.run("curl", "-fs", f"https://acme.{DOMAIN}:15000/roots/0"))
        (site.folder / "root.pem").write_text(root)
        trust(site.folder / "root.pem")

    def ssh(self, server: str, command: str) -> str:
        return self.laptop.run(f"ssh root@{server}.{DOMAIN} {shlex.quote(command)}")

    def states(self, asked: str) -> dict[str, str]:
        """The column STATE of `network status` at one server, by server."""
        rows = self.ssh(asked, "nsn-node network status || true").splitlines()
        state = re.compile(
            rf".*?  (up, no HTTPS|up, no shard port|up|outbound only|unreachable)\b.*https://(\w+)\.{DOMAIN}"
        )
        return {found[2]: found[1] for row in rows if (found := state.match(row))}

    def is_sound(self) -> bool:
        return all(self.states(server) == dict.fromkeys(SERVERS, "up") for server in SERVERS)


def found(cloud: Cloud) -> None:
    """Follows the manual, without its fourth server."""
    *steps, _ = steps_of("network.md")
    for example in (example for step in steps for example in step if "four.token" not in example.command):
        printed = with_manual_addresses(cloud.laptop.run(with_names(example.command)))
        require(example.matches(printed), example.describe_mismatch(printed))
        if "network found" in example.command:
            require(
                cloud.nodes["one"].rpc("p2p_v1_status")["shard_addrs"], "the lone founder has no address for shards"
            )
    until("three servers that are up", cloud.is_sound, SHOWN, pause=2)


def pass_film_and_message(cloud: Cloud, sender: str, receiver: str) -> None:
    """A new film and a message go from one server to another, which are connected directly."""
    peer = cloud.nodes[sender].rpc("system_localPeerId")
    direct = {"peer_id": peer, "method": "direct"}
    require(direct in cloud.nodes[receiver].rpc("p2p_v1_natStatus")["connections"], "no direct connection")

    published = cloud.ssh(sender, "head -c 3M /dev/urandom >film && nsn-node content publish film --json 2>/dev/null")
    film = json.loads(published)["content_id"]
    until("the provider", lambda: peer in str(cloud.nodes[receiver].rpc("content_v1_findProviders", film, 20)), 10)
    cloud.laptop.run(f"curl -fsS https://{receiver}.{DOMAIN}/v1/content/{film} | cmp - ../{sender}/film")

    payload = f"0x{film}"
    cloud.nodes[sender].rpc("p2p_v1_publish", "tasks", payload)
    until(
        "the message",
        lambda: cloud.nodes[receiver].rpc("p2p_v1_messages", "tasks", {"prefix": payload})["messages"],
        10,
    )


def move(cloud: Cloud, server: str) -> None:
    """A server gets another address, and its name with it."""
    site = cloud.servers[server]
    site.rebind()
    cloud.point_name(server, site)
    peer = cloud.nodes[server].rpc("system_localPeerId")
    before = cloud.nodes["one"].best()

    def has_followed() -> bool:
        node = next(it for it in cloud.nodes["three"].rpc("network_v1_status")["nodes"] if it["peer_id"] == peer)
        require(node["shard_addrs"] == [f"/ip4/{site.address}/udp/9003/quic-v1/p2p/{peer}"], str(node["shard_addrs"]))
        require(all(cloud.nodes[each].best() > before + 1 for each in SERVERS), "a server gets no blocks")
        pass_film_and_message(cloud, server, "three")
        return cloud.is_sound()

    until(f"the network to follow {server}", has_followed, FOLLOWED, pause=2)


def join_with_specification(cloud: Cloud) -> None:
    """A new node, which has only the chain specification, finds the founder at its new address."""
    site = cloud.site("port_restricted", "newcomer")
    node = NodeProcess(site, "--chain ../one/nsn/chain.json")
    until("a block", node.best, FOLLOWED)
    until("overlay peers", lambda: node.rpc("p2p_v1_status")["routing_table"] == len(SERVERS), FOLLOWED)


def mislead_name(cloud: Cloud) -> None:
    """The name of a server leads to another machine, which has no node."""
    name = f"two.{DOMAIN}"
    cloud.dns.names[name] = Name([cloud.laptop.host.address])
    until("the wrong record to show", lambda: cloud.states("one").get("two") == "up, no HTTPS", SHOWN, pause=2)
    advice = f"set the DNS record of {name} to {cloud.servers['two'].address}"
    until("the advice", lambda: advice in " ".join(cloud.ssh("two", "nsn-node doctor || true").split()), SHOWN, pause=2)

    cloud.point_name("two", cloud.servers["two"])
    until("the right record to show", cloud.is_sound, SHOWN, pause=2)


def close_ports(cloud: Cloud) -> None:
    """A firewall closes the ports of a server. Its own connections stay, and so it still answers."""
    rules = "chain forward { type filter hook forward priority -1; iifname wan ct state new drop; }"
    cloud.servers["two"].edge.run("nft", f"table inet closed {{ {rules}; }}")
    expected = {"one": "up", "two": "outbound only", "three": "up"}
    until("closed ports to show", lambda: cloud.states("one") == expected, SHOWN, pause=2)

    cloud.servers["two"].edge.run("nft", "delete table inet closed")
    until("open ports to show", cloud.is_sound, SHOWN, pause=2)


STEPS: dict[str, Callable[[Cloud], None]] = {
    "three servers have founded a network": found,
    "a film and a message have passed from two to three": lambda cloud: pass_film_and_message(cloud, "two", "three"),
    "the network has followed two to a new address": lambda cloud: move(cloud, "two"),
    "the network has followed the founder": lambda cloud: move(cloud, "one"),
    "a new node has joined by the founder's name": join_with_specification,
    "network status and doctor have shown a wrong DNS record": mislead_name,
    "network status has shown closed ports, and open ones again": close_ports,
}


def all_steps(lab: Lab) -> str:
    cloud = Cloud(lab)
    for outcome, step in STEPS.items():
        began = time.monotonic()
        step(cloud)
        print(f"  {outcome}: {time.monotonic() - began:.0f} s", file=sys.stderr)
    return f"all {len(STEPS)} steps"
