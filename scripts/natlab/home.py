"""Tests relays at home over time: restarts of node and router, new addresses, and two nodes behind one router.

Run by `scripts/natlab.sh home`. HTTPS is set up as in docs/https.md, on port 443, which the routers refuse to map.
"""

import argparse
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from lab import Lab, say
from matrix import Failed, Node, stop, world_of
from uplink import SETTLE_LIMIT, Scene, advertised, best_block, expect, get, proven, region

# Seconds after a change until viewers and blocks must be back.
RECOVERY = 60
# Seconds without a line while a router starts.
OUTAGE = 150
NAME = "films.example"
# A firewall on the machine that opens only the ports of docs/install.md.
FIREWALL = """table inet firewall { chain input {
    type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; th dport { 443, 9000, 9003, 9443, 30333 } accept
}; }"""


def nft(scene: Scene, where: str, rules: str) -> None:
    status, output = scene.lab.run(where, "nft", rules)
    expect(status == 0, output)


class Home:
    """A relay with HTTPS, as a viewer at `dc` sees it."""

    def __init__(self, scene: Scene, where: str, account: str, port: int) -> None:
        self.scene = scene
        self.where = where
        self.port = port
        self.link = f"https://{NAME}" + (f":{port}" if port != 443 else "")

        files = f"{scene.world.folder}/{where}"
        scene.lab.run(where, "openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=lab",
                      "-addext", f"subjectAltName=DNS:{NAME}", "-keyout", f"{files}.key", "-out", f"{files}.pem")
        ip = "[::]" if scene.lab.run(where, "test", "-e", "/proc/net/if_inet6")[0] == 0 else "0.0.0.0"
        settings = f'[http]\nhttps_listen_addr = "{ip}:443"\ncertificate = "{files}.pem"\nkey = "{files}.key"\n'
        self.relay = scene.relay(where, account, settings)

    def announced(self, field: str, asked: Node) -> list[str]:
        """A field of the relay's record, as the node `asked` finds it."""
        found = asked.rpc("relay_v1_find", region(self.where)) or []
        return [value for relay in found for value in relay[field]]

    def is_back(self) -> bool:
        """Whether viewers find the usual link and the present address, and the link leads to the film."""
        ip = self.scene.lab.sites()[self.where].address
        links = self.announced("urls", self.scene.dc)
        expect(links in ([], [self.link]), f"{links} is announced instead of {self.link}")
        if not links or f"/{ip}/" not in str(self.announced("shard_addrs", self.scene.dc)):
            return False

        url = f"{self.link}/v1/content/{self.scene.film[0]}"
        curl = ("curl", "-fks", "-m2", "-r0-9", "-o/dev/null", "--resolve", f"{NAME}:{self.port}:{ip}", url)
        return bool(self.scene.lab.run("dc", *curl)[0] == 0)

    def recovers(self, what: str, change: Callable[[], object]) -> str:
        """Applies a change, and measures until viewers and blocks are back."""
        change()
        start = time.monotonic()
        height = best_block(self.scene.dc)

        self.relay.wait(f"had no viewers after {what}", RECOVERY, self.is_back)
        viewers = time.monotonic() - start
        self.relay.wait(f"got no block after {what}", RECOVERY - viewers, lambda: best_block(self.relay) > height)
        blocks = time.monotonic() - start

        self.scene.view(self.scene.dc, self.relay)
        return f"{what} {viewers:.0f}/{blocks:.0f} s"

    def restart_node(self) -> None:
        stop([self.relay])
        self.relay.start()
        self.relay.join()
        self.relay.wait("had no proof of HTTPS", SETTLE_LIMIT, lambda: proven(self.relay, service="https"))

    def reboot_router(self) -> None:
        """The line is down for as long as a DSL router takes to start, and comes back with a new address."""
        self.scene.lab.do("loss", self.where, "100")
        time.sleep(OUTAGE)
        self.scene.lab.do("rebind", self.where)
        self.scene.lab.do("restart-router", self.where)
        self.scene.lab.do("loss", self.where, "0")

    def survives_restarts(self, is_long: bool) -> str:
        lab = self.scene.lab
        self.relay.wait("had no viewers", 2 * SETTLE_LIMIT, self.is_back)

        times = []
        for _ in range(3 if is_long else 1):
            times.append(self.recovers("a restart of the router", lambda: lab.do("restart-router", self.where)))
            times.append(self.recovers("a restart of the node", self.restart_node))
        times.append(self.recovers("a new address", lambda: lab.do("rebind", self.where)))
        if is_long:
            times.append(self.recovers("an outage", self.reboot_router))
        return f"{self.link}; viewers/blocks after " + ", ".join(times)


def pcp(scene: Scene, is_long: bool) -> str:
    """The router has PCP and UPnP, and announces its restarts."""
    return Home(scene, "pcp", "//Bob", 9443).survives_restarts(is_long)


def upnp(scene: Scene, is_long: bool) -> str:
    """The router has only UPnP, and the machine's firewall drops responses to multicasts."""
    nft(scene, "upnp.nat", "insert rule inet lab input udp dport 5351 drop")
    nft(scene, "upnp", FIREWALL)
    return Home(scene, "upnp", "//Alice//stash", 9443).survives_restarts(is_long)


def forwarded(scene: Scene, _is_long: bool) -> str:
    """Ports are forwarded by hand, that of HTTPS only after its proof has failed."""
    inside = scene.lab.sites()["forwarded"].inside

    def forward(ports: str) -> None:
        rule = f"iifname wan meta l4proto {{ tcp, udp }} th dport {{ {ports} }} dnat ip to {inside}"
        nft(scene, "forwarded.nat", f"add rule inet lab prerouting {rule}")

    forward("9000, 9003")
    home = Home(scene, "forwarded", "//Bob//stash", 443)
    relay = home.relay
    overlay = f"/ip4/{scene.lab.sites()['forwarded'].address}/udp/9000/"
    relay.wait("did not find its overlay port", SETTLE_LIMIT, lambda: overlay in str(advertised(relay)))

    def has_failed() -> bool:
        https = relay.rpc("p2p_v1_natStatus")["ipv4"]["https"] or {}
        is_listed = home.announced("shard_addrs", relay)
        return bool(https.get("failures") and is_listed and not home.announced("urls", relay))

    relay.wait("still announced a closed port", SETTLE_LIMIT, has_failed)
    forward("443")
    relay.wait("had no viewers", 2 * SETTLE_LIMIT, home.is_back)
    return "viewers/blocks after " + home.recovers("a new address", lambda: scene.lab.do("rebind", "forwarded"))


def neighbours(scene: Scene, is_long: bool) -> str:
    """A relay fetches from the super-node beside it, though the router does not serve its public address inside."""
    settings = "" if is_long else '[overlay.nat.relay.client]\nrelease_after = "10s"\n'
    origin = scene.start("neighbours", "--super-node", settings=settings)
    origin.wait("had no proven shard address", SETTLE_LIMIT, lambda: proven(origin))
    ports = ("--overlay-listen-addr=/ip4/0.0.0.0/udp/9100/quic-v1", "--shard-listen-addr=0.0.0.0:9103")
    relay = scene.start("neighbours", "--relay", *ports, settings=settings, port_offset=100)

    seconds = 600 if is_long else 30
    time.sleep(seconds)
    content, digest, _ = scene.world.publish(origin)
    get(relay, content, digest, "--from", f"/ip4/127.0.0.1/udp/9103/quic-v1/p2p/{relay.peer}")

    public = f"/ip4/{proven(origin).replace(':', '/udp/')}/quic-v1/p2p/{origin.peer}"
    _, complaint = origin.client("content", "get", content, "--from", public, "-o", origin.folder).communicate()
    expect("public address of this network" in complaint, complaint)
    return f"a new film after {seconds} s"


# The cases, with the kinds of their sites.
KINDS = {pcp: "upnp", upnp: "upnp", forwarded: "port_restricted", neighbours: "upnp"}


def main() -> None:
    is_check = sys.argv[1:2] == ["--check"]
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh home", add_help=False)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args(sys.argv[2 if is_check else 3:])

    cases = [case for case in KINDS if not options.cases or case.__name__ in options.cases]
    if len(cases) < len(options.cases):
        parser.error("the cases are: " + " ".join(case.__name__ for case in KINDS))
    if is_check:
        print("dc=open", *(f"{case.__name__}={KINDS[case]}" for case in cases))
        return

    lab = Lab(sys.argv[1], sys.argv[2])
    # A circuit relay with IPv6 would get a reservation for another reason.
    lab.run("boot", "ip", "-6", "address", "flush", "to", "2000::/3")
    nodes: list[Node] = []
    failed = 0
    with world_of(lab, options.keep, turn=False, stun=()) as world, ThreadPoolExecutor(len(cases)) as pool:
        scene = Scene(world, nodes)
        for case, done in [(case, pool.submit(case, scene, options.long)) for case in cases]:
            try:
                print(f"{case.__name__}: {done.result()}", flush=True)
            except Failed as failure:
                say(f"FAILED: {case.__name__}: {failure}")
                failed += 1
        stop(nodes)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
