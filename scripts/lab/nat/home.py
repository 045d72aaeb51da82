"""Relays at home over time: restarts of node and router, new addresses, and two nodes behind one router.

HTTPS is set up as in docs/https.md, on port 443, which the routers refuse to map. The lab has no IPv6, since a circuit
relay with that would get a reservation for another reason.
"""

import copy
import time
from collections.abc import Callable

from network import Failed, Lab, until

from nat.internet import Site
from nat.world import SETTLE_LIMIT, Node, Scene

# Seconds after a change until viewers and blocks must be back.
RECOVERY = 60
# Seconds without a line while a DSL router starts.
OUTAGE = 150
NAME = "home.example"
# A firewall on the machine that opens only the ports of docs/install.md.
FIREWALL = """table inet firewall { chain input {
    type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; th dport { 443, 9000, 9003, 9443, 30333 } accept
}; }"""


class Home:
    """A relay with HTTPS, as a viewer at `dc` sees it. `port` is the public one."""

    def __init__(self, scene: Scene, site: Site, port: int) -> None:
        self.scene = scene
        self.site = site
        self.port = port
        self.link = f"https://{NAME}" + (f":{port}" if port != 443 else "")
        self.film = scene.dc.publish_new()

        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=lab -keyout key.pem -out cert.pem"
        site.run(*request.split(), "-addext", f"subjectAltName=DNS:{NAME}")
        settings = "http = { https_listen_addr = '[::]:443', certificate = 'cert.pem', key = 'key.pem' }\n"
        self.relay = scene.start_relay(site, settings)

    def announced(self, field: str, asked: Node) -> list[str]:
        """A field of the relay's record, as a node finds it."""
        return [value for relay in asked.rpc("relay_v1_find", "home") for value in relay[field]]

    def is_back(self) -> bool:
        """Whether viewers find the usual link and the present address. Fails unless the link leads to the film."""
        links = self.announced("urls", self.scene.dc)
        assert links in ([], [self.link]), f"{links} is announced instead of {self.link}"
        if not links or f"/{self.site.address}/" not in str(self.announced("shard_addrs", self.scene.dc)):
            return False

        command = f"curl -fks -m2 -r0-9 -o/dev/null --resolve {NAME}:{self.port}:{self.site.address}"
        self.scene.dc.site.run(*command.split(), f"{self.link}/v1/content/{self.film.id}")
        return True

    def recovers(self, what: str, change: Callable[[], None]) -> str:
        """Applies a change, and measures until viewers and blocks are back."""
        change()
        began = time.monotonic()
        height = self.scene.dc.best()
        until(f"viewers after {what}", self.is_back, RECOVERY)
        viewers = time.monotonic() - began
        until(f"a block after {what}", lambda: self.relay.best() > height, RECOVERY - viewers)
        blocks = time.monotonic() - began

        self.scene.view(self.film)
        return f"{what} {viewers:.0f}/{blocks:.0f} s"

    def restart_node(self) -> None:
        self.relay.stop()
        self.relay.start()
        self.relay.join().wait_for_proof(service="https")

    def reboot_router(self) -> None:
        with self.site.offline():
            time.sleep(OUTAGE)
            self.site.rebind()
            self.site.restart_router()

    def survives_restarts(self) -> str:
        is_quick = self.scene.lab.is_quick
        until("viewers", self.is_back, 2 * SETTLE_LIMIT)
        times = []
        for _ in range(1 if is_quick else 3):
            times.append(self.recovers("a restart of the router", self.site.restart_router))
            times.append(self.recovers("a restart of the node", self.restart_node))
        times.append(self.recovers("a new address", self.site.rebind))
        if not is_quick:
            times.append(self.recovers("an outage", self.reboot_router))
        return f"{self.link}; viewers/blocks after " + ", ".join(times)


def pcp(lab: Lab) -> str:
    """The router has PCP and UPnP, and announces its restarts."""
    scene = Scene(lab, has_ipv6=False)
    return Home(scene, scene.site("upnp"), 9443).survives_restarts()


def upnp(lab: Lab) -> str:
    """The router has only UPnP, and the machine's firewall drops responses to multicasts."""
    scene = Scene(lab, has_ipv6=False)
    site = scene.site("upnp")
    site.edge.run("nft", "insert rule inet lab input udp dport 5351 drop")
    site.run("nft", FIREWALL)
    return Home(scene, site, 9443).survives_restarts()


def forwarded(lab: Lab) -> str:
    """Ports are forwarded by hand, that of HTTPS only after its proof has failed."""
    scene = Scene(lab, has_ipv6=False)
    site = scene.site("port_restricted")

    def forward(ports: str) -> None:
        rule = f"iifname wan meta l4proto {{ tcp, udp }} th dport {{ {ports} }} dnat ip to {site.inside}"
        site.edge.run("nft", f"add rule inet lab prerouting {rule}")

    def has_failed() -> bool:
        https = home.relay.nat_status()["ipv4"]["https"] or {}
        is_listed = home.announced("shard_addrs", home.relay)
        return bool(https.get("failures") and is_listed and not home.announced("urls", home.relay))

    forward("9000, 9003")
    home = Home(scene, site, 443)
    until("the overlay's port", lambda: f"/ip4/{site.address}/udp/9000/" in home.relay.advertised(), SETTLE_LIMIT)
    until("the withdrawal of a closed port", has_failed, SETTLE_LIMIT)
    forward("443")
    until("viewers", home.is_back, 2 * SETTLE_LIMIT)
    return "viewers/blocks after " + home.recovers("a new address", site.rebind)


def neighbours(lab: Lab) -> str:
    """A relay fetches from the super-node beside it, though the router does not serve its public address inside."""
    scene = Scene(lab, has_ipv6=False)
    site = scene.site("upnp")
    settings = 'overlay.nat.relay.client.release_after = "10s"\n' if lab.is_quick else ""
    origin = scene.start(site, "--super-node", settings)
    public = origin.source_at(origin.wait_for_proof())

    beside = copy.copy(site)
    beside.folder = lab.folder / "neighbour"
    beside.folder.mkdir()
    beside.processes = {}
    ports = "--overlay-listen-addr=/ip4/0.0.0.0/udp/9100/quic-v1 --shard-listen-addr=0.0.0.0:9103"
    relay = Node(scene, beside, f"--relay {ports} {scene.bootnodes}", settings, offset=100).join()

    seconds = 30 if lab.is_quick else 600
    time.sleep(seconds)
    film = origin.publish_new()
    relay.get(film, relay.own_source)
    try:
        origin.get(film, public)
    except Failed as refusal:
        assert "public address of this network" in str(refusal), refusal
        return f"a new film after {seconds} s"
    raise Failed("the router serves its public address inside")


CASES = [pcp, upnp, forwarded, neighbours]
