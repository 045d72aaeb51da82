"""The cases of `scripts/lab.sh nat`, by their names."""

import sys
from collections.abc import Callable
from functools import partial

from network import Lab
from results import Case, Result

from nat import beside_kubo, cloud, doctor, filters, home, matrix, names, routers, selftest, share, times, uplink
from nat.internet import BOOT, BOOT_IPV6
from nat.kinds import KINDS

# The lab's /etc/resolv.conf.
RESOLVERS = f"nameserver {BOOT}\nnameserver {BOOT_IPV6}\n"

# Cases that only pass or fail, and say what they have seen.
SCENARIOS: dict[str, Callable[[Lab], str]] = {
    "selftest": selftest.check,
    "doctor": doctor.each_kind,
    **{f"uplink.{it.__name__}": it for it in uplink.CASES},
    **{f"home.{it.__name__}": it for it in home.CASES},
    **{f"names.{it.__name__}": it for it in names.CASES},
    **{f"filters.{it.__name__}": it for it in filters.CASES},
    **{f"routers.{name}": partial(routers.keeps_ports, faults) for name, faults in routers.FAULTS.items()},
    "cloud": cloud.all_steps,
}


def run_scenario(name: str, lab: Lab) -> list[Result]:
    sys.stderr.write(f"{name}: {SCENARIOS[name](lab)}\n")
    return []


CASES: dict[str, Case] = {
    **{name: partial(run_scenario, name) for name in SCENARIOS},
    "short": partial(matrix.measure, [matrix.COMMONEST], [matrix.COMMONEST, "symmetric"], matrix.UNTIMED),
    **{f"row.{kind}": partial(matrix.measure, [kind], KINDS, matrix.USUAL) for kind in KINDS},
    "matrix": partial(matrix.whole, matrix.USUAL),
    "nostun": partial(matrix.whole, matrix.WITHOUT_STUN),
    "turn": matrix.turn,
    "cold_start": partial(times.slowest, times.cold_start, times.COLD_START),
    "rebind": partial(times.slowest, times.rebind, times.CONNECTED_AGAIN),
    **{f"share.{way}.first": partial(share.measure, way == "quic", False) for way in ("http", "quic")},
    **{f"share.{way}.late": partial(share.measure, way == "quic", True) for way in ("http", "quic")},
    "versus": beside_kubo.compare,
}

# Beginnings of the cases that run only if they are named: parts of the matrix, and the comparison with Kubo.
ON_REQUEST = ("short", "row", "versus")
