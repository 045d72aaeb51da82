"""Founds a network on three cloud servers that are known only by names, with the commands of docs/network.md.

Run by `scripts/natlab.sh cloud`. Each server has a private address behind a 1:1 NAT, and gets its certificate from
Pebble. Afterwards two servers get new addresses, one gets a wrong DNS record, and one closes its ports.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from lab import BOOT, Lab, say
from laptop import steps_of
from name_server import Name, NameServer
from network import Failed, require, until
from programs import REPOSITORY

# The sites, in the order of the manual's addresses 203.0.113.1 to 203.0.113.3.
SERVERS = ["one", "two", "three"]
DOMAIN = "club.example"
ACME = f"https://acme.{DOMAIN}:14000"

# Seconds until the network must have followed a change.
FOLLOWED = 90
# Seconds until `network status` must show closed ports, and open ones again.
SHOWN = 180

# Stands in for ssh: runs a command in the folder and the namespace of the server with that name.
SSH = """#!/bin/sh
site=${{1#*@}} && site=${{site%%.*}} && shift && cd {folder}/$site
exec setsid --wait ip netns exec {prefix}$site sh -c "$*"
"""


def with_names(text: str) -> str:
    return re.sub(r"203\.0\.113\.([1-3])\b", lambda found: f"{SERVERS[int(found[1]) - 1]}.{DOMAIN}", text)


def with_manual_addresses(text: str) -> str:
    return re.sub(rf"(\w+)\.{DOMAIN}", lambda found: f"203.0.113.{SERVERS.index(found[1]) + 1}", text)


class Cloud:
    """The servers, their name server and certificate authority, and the operator's laptop."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.lab = lab
        self.folder = folder
        self.dns = NameServer(lab, str(folder))
        self.dns.names[f"acme.{DOMAIN}"] = Name([BOOT])
        for name in (*SERVERS, "laptop", "bin"):
            (folder / name).mkdir()
        for server in SERVERS:
            self.point_name(server)
            (folder / server / "nsn").mkdir()
            (folder / server / "nsn/nsn.toml").write_text(f"[http.acme]\ndirectory = '{ACME}/dir'\n")

        (folder / "bin/nsn-node").symlink_to(os.environ["NSN_NODE"])
        (folder / "bin/ssh").write_text(SSH.format(folder=folder, prefix=lab.namespace("")))
        (folder / "bin/ssh").chmod(0o755)
        shutil.copy(REPOSITORY / "scripts/media/sample.mp4", folder / "laptop/film.mp4")
        trusted = str(folder / "laptop/trusted.pem")
        path = f"{folder}/bin:{os.environ['PATH']}"
        os.environ.update(PATH=path, SSL_CERT_FILE=trusted, CURL_CA_BUNDLE=trusted, no_proxy="*")
        self.start_acme()

    def point_name(self, server: str) -> None:
        self.dns.names[f"{server}.{DOMAIN}"] = Name([self.lab.sites()[server].address])

    def start_acme(self) -> None:
        self.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab -keyout acme.key"
            f" -out trusted.pem -addext subjectAltName=DNS:acme.{DOMAIN} -addext basicConstraints=CA:FALSE"
        )
        addresses = {"listenAddress": ":14000", "managementListenAddress": ":15000", "tlsPort": 443, "httpPort": 80}
        config = {"pebble": {**addresses, "certificate": "trusted.pem", "privateKey": "acme.key"}}
        (self.folder / "laptop/pebble.json").write_text(json.dumps(config))

        command = "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json"
        self.run(f"ip netns exec {self.lab.namespace('boot')} setsid -f {command} >pebble.log 2>&1")
        root = until("the ACME server", lambda: self.run(f"curl -fs https://acme.{DOMAIN}:15000/roots/0"))
        with (self.folder / "laptop/trusted.pem").open("a") as trusted:
            trusted.write(root)

    def run(self, script: str) -> str:
        """Runs commands on the laptop, and returns all that they print. Variables last."""
        setup = "touch variables; . ./variables; trap 'export -p >variables' EXIT; set -a"
        command = ["ip", "netns", "exec", self.lab.namespace("laptop"), "bash", "-eo", "pipefail", "-c"]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        ended = subprocess.run([*command, f"{setup}; {script}"], cwd=self.folder / "laptop", timeout=600, **output)
        require(ended.returncode == 0, f"{script}: {ended.stdout[-2000:]}")
        return ended.stdout

    def ssh(self, server: str, command: str) -> str:
        return self.run(f"ssh root@{server}.{DOMAIN} {shlex.quote(command)}")

    def rpc(self, server: str, method: str, *params: object) -> object:
        body = shlex.quote(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}))
        answer = json.loads(self.ssh(server, f"curl -fs --json {body} http://127.0.0.1:9944"))
        require("result" in answer, f"{method} on {server}: {answer}")
        return answer["result"]

    def states(self, asked: str) -> dict[str, str]:
        """The column STATE of `network status` at one server, by server."""
        rows = self.ssh(asked, "nsn-node network status || true").splitlines()
        state = re.compile(rf".*?  (up, no HTTPS|up, no shard port|up|outbound only|unreachable)\b.*https://(\w+)\.{DOMAIN}")
        return {found[2]: found[1] for row in rows if (found := state.match(row))}

    def is_sound(self) -> bool:
        return all(self.states(server) == dict.fromkeys(SERVERS, "up") for server in SERVERS)


def found(cloud: Cloud) -> None:
    """Follows the manual, without its fourth server."""
    *steps, _ = steps_of("network.md")
    for example in (example for step in steps for example in step if "four.token" not in example.command):
        printed = with_manual_addresses(cloud.run(with_names(example.command)))
        require(example.matches(printed), example.describe_mismatch(printed))
        if "network found" in example.command:
            require(cloud.rpc("one", "p2p_v1_status")["shard_addrs"], "the lone founder has no address for shards")
    until("three servers that are up", cloud.is_sound, SHOWN, pause=2)


def pass_film_and_message(cloud: Cloud, sender: str, receiver: str) -> None:
    """A new film and a message go from one server to another, which are connected directly."""
    peer = cloud.rpc(sender, "system_localPeerId")
    direct = {"peer_id": peer, "method": "direct"}
    require(direct in cloud.rpc(receiver, "p2p_v1_natStatus")["connections"], "no direct connection")

    published = cloud.ssh(sender, "head -c 3M /dev/urandom >film && nsn-node content publish film --json 2>/dev/null")
    film = json.loads(published)["content_id"]
    until("the provider", lambda: peer in str(cloud.rpc(receiver, "content_v1_findProviders", film, 20)), 10)
    cloud.run(f"curl -fsS https://{receiver}.{DOMAIN}/v1/content/{film} | cmp - ../{sender}/film")

    payload = f"0x{film}"
    cloud.rpc(sender, "p2p_v1_publish", "tasks", payload)
    until("the message", lambda: cloud.rpc(receiver, "p2p_v1_messages", "tasks", {"prefix": payload})["messages"], 10)


def height(cloud: Cloud, server: str) -> int:
    return int(cloud.rpc(server, "chain_getHeader")["number"], 16)


def move(cloud: Cloud, server: str) -> None:
    """A server gets another address, and its name with it."""
    cloud.lab.do("rebind", server)
    cloud.point_name(server)
    address = cloud.lab.sites()[server].address
    peer = cloud.rpc(server, "system_localPeerId")
    before = height(cloud, "one")

    def has_followed() -> bool:
        node = next(it for it in cloud.rpc("three", "network_v1_status")["nodes"] if it["peer_id"] == peer)
        require(node["shard_addrs"] == [f"/ip4/{address}/udp/9003/quic-v1/p2p/{peer}"], str(node["shard_addrs"]))
        require(all(height(cloud, each) > before + 1 for each in SERVERS), "a server gets no blocks")
        pass_film_and_message(cloud, server, "three")
        return cloud.is_sound()

    until(f"the network to follow {server}", has_followed, FOLLOWED, pause=2)


def join_with_specification(cloud: Cloud) -> None:
    """A new node, which has only the chain specification, finds the founder at its new address."""
    (cloud.folder / "newcomer").mkdir()
    options = "--chain ../one/nsn/chain.json --tmp --no-mdns --no-telemetry"
    cloud.ssh("newcomer", f"setsid -f nsn-node {options} >node.log 2>&1")
    until("a block", lambda: height(cloud, "newcomer"), FOLLOWED)
    until("overlay peers", lambda: cloud.rpc("newcomer", "p2p_v1_status")["routing_table"] == len(SERVERS), FOLLOWED)


def mislead_name(cloud: Cloud) -> None:
    """The name of a server leads to another machine, which has no node."""
    name = f"two.{DOMAIN}"
    cloud.dns.names[name] = Name([cloud.lab.sites()["laptop"].address])
    until("the wrong record to show", lambda: cloud.states("one").get("two") == "up, no HTTPS", SHOWN, pause=2)
    advice = f"set the DNS record of {name} to {cloud.lab.sites()['two'].address}"
    until("the advice", lambda: advice in " ".join(cloud.ssh("two", "nsn-node doctor || true").split()), SHOWN, pause=2)

    cloud.point_name("two")
    until("the right record to show", cloud.is_sound, SHOWN, pause=2)


def close_ports(cloud: Cloud) -> None:
    """A firewall closes the ports of a server. Its own connections stay, and so it still answers."""
    rules = "chain forward { type filter hook forward priority -1; iifname wan ct state new drop; }"
    require(cloud.lab.run("two.nat", "nft", f"table inet closed {{ {rules}; }}")[0] == 0, "nft has failed")
    expected = {"one": "up", "two": "outbound only", "three": "up"}
    until("closed ports to show", lambda: cloud.states("one") == expected, SHOWN, pause=2)

    cloud.lab.run("two.nat", "nft", "delete table inet closed")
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


def main() -> None:
    is_check = sys.argv[1:2] == ["--check"]
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh cloud", add_help=False)
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args(sys.argv[2 if is_check else 3 :])
    if is_check:
        print(*(f"{server}=cloud" for server in SERVERS), "laptop=port_restricted newcomer=port_restricted")
        return

    folder = Path(tempfile.mkdtemp(prefix="nsn-natlab."))
    # SIGTERM runs the cleanup below. The caller removes the lab with all nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        cloud = Cloud(Lab(sys.argv[1], sys.argv[2]), folder)
        for outcome, step in STEPS.items():
            began = time.monotonic()
            step(cloud)
            print(f"{outcome}: {time.monotonic() - began:.0f} s", flush=True)
    except Failed as failure:
        sys.exit(f"FAILED: {failure}")
    finally:
        if options.keep:
            say(f"the nodes' data and logs are kept in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
