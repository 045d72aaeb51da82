"""The matrix of the four commonest kinds of NAT, with this node and with Kubo.

Both are timed from the fetching node's first peer until its command has written 1 MiB. Kubo gets four public nodes,
since it believes an observed address only from four networks. It is also told whether it is reachable, and which
circuit relay to use. That spares it the seconds that AutoNAT takes.
"""

import argparse
import os
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kubo import TRANSPORTS, Kubo, has_kubo
from lab import Lab, say
from matrix import BEST, LIMIT, POLL, RTT_MS, VIDEO_BYTES, World, world_of
from network import until
from results import print_result

KINDS = ["open", "full_cone", "port_restricted", "symmetric"]
PUBLIC_SITES = [f"public_{number}" for number in range(4)]

# Seconds in which a provider learns its addresses, and tells its peers.
SETTLE_SECONDS = 10


@dataclass(frozen=True)
class Cell:
    """`seconds` is None if the video has not arrived."""

    seconds: float | None
    is_direct: bool


def own_row(world: World, a: str, kinds: list[str]) -> dict[str, Cell]:
    cells = {}

    def report(a: str, b: str, _seconds: float, detail: dict) -> None:
        cells[f"{a}.{b}"] = Cell(detail.get("arrived_s"), detail["method"] in BEST["direct"])

    world.row(a, kinds, 1, report)
    return cells


class KuboNetwork:
    """The public nodes of one row, and those that join them."""

    def __init__(self, world: World, cleanup: ExitStack) -> None:
        self.world = world
        self.cleanup = cleanup
        self.bootnodes: list[str] = []
        for name in PUBLIC_SITES:
            node = self.start(name)
            self.bootnodes += [node.address(world.lab.sites()[name].address, it) for it in TRANSPORTS]

    def start(self, site: str) -> Kubo:
        is_public = self.world.lab.sites()[site].kind in ("open", "full_cone")
        settings = {
            "Bootstrap": self.bootnodes,
            # By default it asks only its neighbours in the first second.
            "Internal.Bitswap.ProviderSearchDelay": "10ms",
            "Internal.Libp2pForceReachability": "public" if is_public else "private",
            # With two addresses of one relay, Kubo would wait for a second relay.
            "Swarm.RelayClient.StaticRelays": self.bootnodes[:1],
        }
        folder = Path(self.world.folder, f"kubo-{site}-{self.world.next_number()}")
        return Kubo(partial(self.world.lab.inside, site), folder, self.cleanup, settings)

    def fetch(self, provider: Kubo, site: str) -> Cell:
        video = Path(self.world.folder, "video")
        video.write_bytes(os.urandom(VIDEO_BYTES))
        cid = provider.run("add", "--quieter", "--fast-provide-wait", str(video)).decode().strip()
        node = self.start(site)
        until("a peer of Kubo", node.connections, pause=POLL)

        began = time.monotonic()
        try:
            has_arrived = node.run("cat", cid, seconds=LIMIT) == video.read_bytes()
        except subprocess.TimeoutExpired:
            has_arrived = False
        seconds = round(time.monotonic() - began, 2)

        paths = [it["Addr"] for it in node.connections() if it["Peer"] == provider.peer]
        return Cell(seconds if has_arrived else None, any("p2p-circuit" not in it for it in paths))


def kubo_row(world: World, a: str, kinds: list[str]) -> dict[str, Cell]:
    with ExitStack() as cleanup:
        network = KuboNetwork(world, cleanup)
        provider = network.start(f"a_{a}")
        time.sleep(SETTLE_SECONDS)
        return {f"{a}.{b}": network.fetch(provider, f"b_{b}") for b in kinds}


def compare(own: dict[str, Cell], kubo: dict[str, Cell]) -> None:
    sides = {"nsn": own, "kubo": kubo}
    direct = {side: sum(cell.is_direct for cell in cells.values()) for side, cells in sides.items()}
    arrived = {side: sum(cell.seconds is not None for cell in cells.values()) for side, cells in sides.items()}
    for name, counts in (("direct", direct), ("arrived", arrived)):
        print_result(f"nat.versus.{name}", counts["nsn"], f"of {len(own)} pairs", counts["kubo"], counts, "higher")

    shared = [name for name in own if None not in (own[name].seconds, kubo[name].seconds)]
    if not shared:
        sys.exit("no video has arrived with both programs, so there is no time to compare")
    mean = {side: round(statistics.mean(cells[it].seconds for it in shared), 2) for side, cells in sides.items()}
    print_result("nat.versus.time", mean["nsn"] / mean["kubo"], "x Kubo's mean seconds where both arrive", 0.5, mean)


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh beside_kubo", add_help=False)
    parser.add_argument("kinds", nargs="*", metavar="KIND", default=KINDS)
    parser.add_argument("--keep", action="store_true")
    return parser.parse_args(arguments)


def main() -> None:
    if sys.argv[1:2] == ["--check"]:
        sites = [f"{side}_{kind}={kind}" for kind in parse(sys.argv[2:]).kinds for side in "ab"]
        print(*sites, *(f"{name}=open" for name in PUBLIC_SITES))
        return
    if not has_kubo():
        return

    options = parse(sys.argv[3:])
    own: dict[str, Cell] = {}
    kubo: dict[str, Cell] = {}
    with world_of(Lab(sys.argv[1], sys.argv[2]), options.keep, turn=False) as world:
        world.lab.do("delay", str(RTT_MS))
        for kind in options.kinds:
            own |= own_row(world, kind, options.kinds)
            kubo |= kubo_row(world, kind, options.kinds)

    for name in own:
        say(f"  {name}: {own[name]}; Kubo: {kubo[name]}")
    compare(own, kubo)


if __name__ == "__main__":
    main()
