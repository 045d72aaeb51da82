"""The cases of scripts/lab.sh line, by their names."""

from dataclasses import replace
from functools import partial

import fetching
import first_node
import founding
import last_mile
import messages
import one_link
import sending
import uploads
from faults import cases as faults
from fetching import LOSSY
from network import Line
from operating import cases as operating
from results import Case
from servers import QUIC, TCP
from versus import cases as versus

TABLE = [Line(50, rtt, loss) for rtt in (20, 100, 250) for loss in (0, 0.1, 1, 2)]
SHARED = [Line(20, 40, queue_ms=50), Line(20, 100, queue_ms=100), Line(20, 100, queue_ms=10)]

CASES: dict[str, Case] = {
    "short": fetching.short,
    **{
        f"film.{it.rtt_ms}ms.{it.loss_percent}pct": partial(fetching.film, it, at_least=30 if it == LOSSY else 0)
        for it in TABLE
    },
    "film.reordered": partial(fetching.film, Line(50, 100, late_percent=1), at_least=30),
    "film.jitter": partial(fetching.film, replace(LOSSY, jitter_ms=5)),
    "players": fetching.players,
    "starts": fetching.starts,
    "full_cache": fetching.full_cache,
    "holders.equal": partial(fetching.holders, [10, 10, 10], 22),
    "holders.unequal": partial(fetching.holders, [20, 10, 1], 15),
    "miss": fetching.miss,
    "dip": fetching.dip,
    "outage": fetching.outage,
    "slow": fetching.slow,
    "viewer": fetching.viewer,
    "last_mile.bbr": last_mile.bbr,
    **{f"neighbour.queue{it.queue_ms}ms": partial(fetching.neighbour, it) for it in SHARED},
    "publish.500kbit": partial(sending.publish, Line(0.5, 100), 9),
    "publish.2mbit": partial(sending.publish, Line(2, 100), 24),
    "publish.lossy": partial(sending.publish, replace(LOSSY, mbit=20), 256),
    "upload.2mbit": partial(uploads.use, Line(2, 40), 4),
    "upload.50mbit": partial(uploads.use, Line(50, 40), 96),
    "upload.memory": uploads.memory,
    "upload.viewers": uploads.viewers,
    "live": sending.live,
    **{f"released.{it}": partial(sending.released, it) for it in sending.RELEASES},
    "released.publish": sending.released_publish,
}

# Cases that show whether something works, so one run is enough.
SCENARIOS: dict[str, Case] = {
    "last_mile.cubic": last_mile.cubic,
    "link.rules": one_link.rules,
    "link.refused": one_link.refused,
    "link.secrets": one_link.secrets,
    **{f"link.{how}": partial(one_link.failure, how) for how in ("kill", "silence")},
    "link.nearest": one_link.nearest,
    "link.crowd.limit": partial(one_link.crowd, True),
    "link.crowd.line": partial(one_link.crowd, False),
    "link.shared_name": one_link.shared_name,
    "gossip.quic": partial(messages.slow_lines, QUIC),
    "gossip.tcp": partial(messages.slow_lines, TCP),
    "gossip.circuit": messages.circuit,
    "gossip.released": messages.released_chain,
    "founding": founding.founding,
    "first_node.alone": first_node.alone,
    "first_node.firewall": first_node.firewall,
    "first_node.staging": first_node.staging,
    "first_node.port": first_node.port,
    **operating.NAMED,
}
CASES |= SCENARIOS | faults.NAMED | versus.NAMED

# Beginnings of the cases that run only if they are named. The fault test takes an hour, and a comparison needs the
# optimised program.
ON_REQUEST = ("faults", "versus")


def default_runs(case: str, is_quick: bool) -> int:
    """The number of runs of a case without `--runs`."""
    # About one run in ten is slow, which docs/design/lines.md names as a limit.
    if case == "film.jitter":
        return 3
    if is_quick or case in SCENARIOS or case.startswith(ON_REQUEST):
        return 1
    return 5 if case == "dip" else 3
