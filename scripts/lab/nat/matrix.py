"""Transfers 1 MiB between real nodes behind each pair of NATs.

In the cell A.B, a super-node behind A publishes a film, and a new relay behind B fetches it. The cells of a row share
their bootnode and super-node. Their relays run until the row ends, so that no cell waits for nodes that have left.
"""

import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from subprocess import TimeoutExpired

from network import Failed, Lab, until
from results import Result

from nat import rules
from nat.internet import BOOT, BOOT_SECOND
from nat.kinds import KINDS, needs_relay
from nat.world import POLL, Film, Node, World

RTT_MS = 100
DIRECT = ("direct", "punched")
COMMONEST = "port_restricted"

# Seconds until two nodes must be connected over TURN. An allocation over TCP begins after one over UDP has failed
# (7.5 s), and a circuit is replaced after 5 s.
TURN_LIMIT = 30


@dataclass(frozen=True)
class Setup:
    """`target` and `limit` are seconds for each cell."""

    target: float | None
    limit: float = 20
    rtt_ms: int = RTT_MS
    has_stun: bool = True
    has_turn: bool = False


USUAL = Setup(5)
WITHOUT_STUN = Setup(8, has_stun=False)
WITH_TURN = Setup(None, has_turn=True)
# For a busy machine. Its limit only ends a cell that hangs.
UNTIMED = Setup(None, limit=120, rtt_ms=0)


@dataclass(frozen=True)
class Cell:
    """Seconds from the relay's first peer until the film had arrived, and until the path was the best possible too."""

    arrived: float | None
    best: float | None
    path: str


def fetch(relay: Node, film: Film, seconds: float) -> None:
    until("the film", lambda: relay.get(film, relay.own_source, seconds), seconds, pause=0.25)


def measure_cell(world: World, provider: Node, kind: str, setup: Setup) -> Cell:
    film = provider.publish_new()
    relay = world.start(world.site(kind), "--relay")
    is_relayed = needs_relay(provider.site.kind, kind)
    began = time.monotonic()
    arrived = None
    try:
        fetch(relay, film, setup.limit)
        arrived = time.monotonic() - began
        if not is_relayed:
            until("a direct path", lambda: relay.path_to(provider) in DIRECT, setup.limit, POLL)
        best = time.monotonic() - began
        if is_relayed and setup.has_turn:
            until("a path over TURN", lambda: relay.path_to(provider) == "turn", TURN_LIMIT)
    except (Failed, TimeoutExpired) as error:
        print(f"  {provider.site.kind}.{kind}: {error}", file=sys.stderr)
        best = None

    relay.site.check_nat_was_used()
    return Cell(arrived, best, relay.path_to(provider))


def measure_row(lab: Lab, row: str, columns: Sequence[str], setup: Setup) -> dict[str, Cell]:
    with lab.part(row) as part:
        world = World(part, setup.rtt_ms, (BOOT, BOOT_SECOND), setup.has_turn)
        if not setup.has_stun:
            world.boot_site.run("nft", rules.SILENT_STUN)
        provider = world.start_bootnode().start(world.site(row, "provider"), "--super-node")
        cells = {f"{row}.{kind}": measure_cell(world, provider, kind, setup) for kind in columns}

        provider.site.check_nat_was_used()
        assert setup.has_stun or world.boot_site.counted("silenced"), "no node has asked the silent STUN servers"
    print(*(f"  {name}: {cell}" for name, cell in cells.items()), sep="\n", file=sys.stderr)
    return cells


def measure(rows: Sequence[str], columns: Sequence[str], setup: Setup, lab: Lab) -> list[Result]:
    """The slowest cell. Fails if one has not arrived, or is relayed although its NATs allow better."""
    cells = {name: cell for row in rows for name, cell in measure_row(lab, row, columns, setup).items()}
    seconds = {name: cell.best for name, cell in cells.items() if cell.best is not None}
    assert seconds.keys() == cells.keys(), f"these cells have failed: {sorted(cells.keys() - seconds.keys())}"
    return [Result("worst_s", max(seconds.values()), "s", at_most=setup.target, detail=seconds)]


def whole(setup: Setup, lab: Lab) -> list[Result]:
    """All 81 cells, or in a quick run three."""
    if lab.is_quick:
        return measure([COMMONEST], [COMMONEST, "symmetric", "udp_blocked"], setup, lab)
    return measure(KINDS, KINDS, setup, lab)


def turn(lab: Lab) -> list[Result]:
    """TURN has no path to a node with IPv6 alone."""
    columns = ["symmetric"] if lab.is_quick else [kind for kind in KINDS if kind != "ipv6"]
    return measure(["symmetric"], columns, WITH_TURN, lab)
