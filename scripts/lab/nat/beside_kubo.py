"""The matrix of the four commonest kinds of NAT, with this node and with Kubo.

Both are timed from the fetching node's first peer until its command has written 1 MiB. Kubo gets four public nodes,
since it believes an observed address only from four networks. It is also told whether it is reachable, and which
circuit relay to use. That spares it the seconds that AutoNAT takes.
"""

import os
import statistics
import subprocess
import sys
import time

from kubo import TRANSPORTS, Kubo, has_kubo
from network import MIB, Lab, until
from results import Result

from nat.internet import Internet, Site
from nat.matrix import DIRECT, RTT_MS, USUAL, Cell, measure_row
from nat.world import POLL

KINDS = ["open", "full_cone", "port_restricted", "symmetric"]
PUBLIC_NODES = 4

# Seconds in which a provider learns its addresses, and tells its peers.
SETTLE_SECONDS = 10


class KuboNetwork(Internet):
    """The public nodes of one row, and those that join them."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab, RTT_MS)
        self.bootnodes: list[str] = []
        for site in [self.site("open") for _ in range(PUBLIC_NODES)]:
            node = self.start(site)
            self.bootnodes += [node.address(site.address, it) for it in TRANSPORTS]

    def start(self, site: Site) -> Kubo:
        settings = {
            "Bootstrap": self.bootnodes,
            # By default it asks only its neighbours in the first second.
            "Internal.Bitswap.ProviderSearchDelay": "10ms",
            "Internal.Libp2pForceReachability": "public" if site.kind in ("open", "full_cone") else "private",
            # With two addresses of one relay, Kubo would wait for a second relay.
            "Swarm.RelayClient.StaticRelays": self.bootnodes[:1],
        }
        return Kubo(site.entered, site.folder / "kubo", site.cleanup, settings)

    def fetch(self, provider: Kubo, kind: str) -> Cell:
        film = self.lab.folder / "film"
        film.write_bytes(os.urandom(MIB))
        cid = provider.run("add", "--quieter", "--fast-provide-wait", str(film)).decode().strip()
        node = self.start(self.site(kind))
        until("a peer of Kubo", node.connections, pause=POLL)

        began = time.monotonic()
        try:
            has_arrived = node.run("cat", cid, seconds=USUAL.limit) == film.read_bytes()
        except subprocess.TimeoutExpired:
            has_arrived = False
        seconds = time.monotonic() - began

        is_direct = any(it["Peer"] == provider.peer and "p2p-circuit" not in it["Addr"] for it in node.connections())
        return Cell(seconds if has_arrived else None, None, "direct" if is_direct else "relayed")


def kubo_row(lab: Lab, row: str, columns: list[str]) -> dict[str, Cell]:
    with lab.part(f"kubo-{row}") as part:
        network = KuboNetwork(part)
        provider = network.start(network.site(row))
        time.sleep(SETTLE_SECONDS)
        cells = {f"{row}.{kind}": network.fetch(provider, kind) for kind in columns}
    print(*(f"  {name} with Kubo: {cell}" for name, cell in cells.items()), sep="\n", file=sys.stderr)
    return cells


def compare(lab: Lab) -> list[Result]:
    if not has_kubo():
        return []
    kinds = ["port_restricted"] if lab.is_quick else KINDS
    sides: dict[str, dict[str, Cell]] = {"nsn": {}, "kubo": {}}
    for row in kinds:
        sides["nsn"] |= measure_row(lab, row, kinds, USUAL)
        sides["kubo"] |= kubo_row(lab, row, kinds)

    times = {side: {name: it.arrived for name, it in cells.items() if it.arrived} for side, cells in sides.items()}
    shared = times["nsn"].keys() & times["kubo"].keys()
    assert shared, "no film has arrived with both programs, so there is no time to compare"
    mean = {side: statistics.mean(seconds[name] for name in shared) for side, seconds in times.items()}
    direct = {side: float(sum(it.path in DIRECT for it in cells.values())) for side, cells in sides.items()}
    arrived = {side: float(len(seconds)) for side, seconds in times.items()}
    pairs = f"of {len(kinds) ** 2} pairs"
    return [
        Result("direct", direct["nsn"], pairs, at_least=direct["kubo"], detail=direct),
        Result("arrived", arrived["nsn"], pairs, at_least=arrived["kubo"], detail=arrived),
        Result("time", mean["nsn"] / mean["kubo"], "x Kubo's mean seconds where both arrive", at_most=0.5, detail=mean),
    ]
