#!/usr/bin/env python3
"""Checks that the tables in the README, docs/versus.md and docs/benchmarks.md are those of docs/results.jsonl.

That file is the output of scripts/bench.sh. A result that it lacks has no row. The table of docs/design/steps.md is
that of scripts/levels.py. With --write, this replaces the tables. Exit status 1 if one differs.
"""

import argparse
import json
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True

import levels  # noqa: E402

ROOT = Path(__file__).resolve().parent.parent

# One line of the results file.
Result = dict[str, Any]

# The table of a page, which follows this comment.
TABLE = re.compile(r"(?<=<!-- Written by scripts/figures.py. -->\n\n)(\|.*\n)+")

# The keys of this node and of the other sides in a result's `detail`. Braces stand for the library.
OWN = "nsn"
OTHERS = {
    "stock": "stock {}",
    "stock_lean": "{} with 12 peers",
    "stock_eager": "tuned {}",
    "stock_near": "{} with a near peer",
    "stock_lazy": "tuned {} with `V1Lazy`",
    "kubo": "Kubo",
    "kubo_quic": "Kubo over QUIC",
    "kubo_tcp": "Kubo over TCP",
    "nginx": "nginx",
    "nginx_large_buffers": "nginx with large buffers",
    "nginx_bbr_slice1m": "nginx with slices of 1 MiB",
    "nginx_bbr_slice8m": "nginx with slices of 8 MiB",
    "nginx_bbr_whole": "nginx without slices",
    "without_services": "without services",
}
# The library of each prefix of a result's name.
LIBRARIES = {"overlay.": "gossipsub", "sim.gossip.": "gossipsub", "dht.": "libp2p-kad", "sim.lookups.": "libp2p-kad"}


@dataclass(frozen=True)
class Row:
    bench: str
    what: str
    # Format of a figure.
    figure: str = "{:,.0f}"
    is_in_readme: bool = False


COMPARISONS = [
    Row(
        "sim.gossip.p99",
        "gossip, simulated: delay of ten 256-byte messages a second among 1,000 nodes, p99",
        "{:.3f} s",
        is_in_readme=True,
    ),
    Row("sim.gossip.bytes", "its bytes for a delivery", is_in_readme=True),
    Row("sim.gossip.lost", "its lost deliveries"),
    Row("sim.gossip.p99_near", "its p99, if the other side is given near peers", "{:.3f} s"),
    Row("sim.burst.p99", "simulated: 1,000 messages a second among 100 nodes, p99 in seconds", "{:.3f}"),
    Row("sim.burst.lost", "its lost deliveries"),
    Row("overlay.versus.quic.cpu", "CPU time for a delivery among 100 nodes, over QUIC", "{:,.0f} us"),
    Row("overlay.versus.tcp.cpu", "the same over TCP", "{:,.0f} us"),
    Row("sim.lookups.p95", "directory, simulated: a lookup among 200 nodes, p95", "{:.2f} s", is_in_readme=True),
    Row("sim.lookups.silent_p95", "the same while 50 of them are silent", "{:.2f} s", is_in_readme=True),
    Row("sim.lookups.unfound", "keys that it does not find"),
    Row("sim.lookups.absent_p95", "a lookup among silent nodes for a key without a provider, p95", "{:.2f} s"),
    Row("sim.lookups.p95_lazy", "a lookup, p95, if the other side saves a round trip too", "{:.2f} s"),
    Row("sim.lookups.silent_p95_lazy", "the same while 50 nodes are silent", "{:.2f} s"),
    Row("dht.versus.provide", "requests of lookups to provide 10,000 keys to 100 nodes"),
    Row("nat.versus.direct", "NAT traversal: direct paths in 16 pairs of NATs, 100 ms apart", is_in_readme=True),
    Row("nat.versus.arrived", "pairs in which 1 MiB arrives"),
    Row("nat.versus.time", "its mean time, where it arrives with both", "{:.2f} s"),
    Row(
        "line.versus.connections.quic.memory",
        "memory for each of 500 idle QUIC connections",
        "{:.0f} KiB",
        is_in_readme=True,
    ),
    Row("line.versus.connections.quic.cpu", "its CPU time", "{:.1f} ms", is_in_readme=True),
    Row("line.versus.connections.tcp.memory", "the same for TCP", "{:.0f} KiB"),
    Row("line.versus.connections.tcp.cpu", "its CPU time", "{:.1f} ms"),
    Row(
        "line.versus.film.1pct.rate",
        "relay: an uncached film over a line of 50 Mbit/s, with 100 ms and 1 % loss",
        "{:.1f} Mbit/s",
        is_in_readme=True,
    ),
    Row("line.versus.film.1pct.seek", "a seek in it", "{:.2f} s", is_in_readme=True),
    Row("line.versus.film.0pct.rate", "the same without loss", "{:.1f} Mbit/s"),
    Row("line.versus.film.0pct.seek", "a seek in it", "{:.2f} s"),
    Row("line.versus.far_source.use", "20 viewers of a source 600 ms away: their share of its line"),
    Row("line.versus.far_source.failed", "viewers that it fails"),
    Row("line.versus.players.count", "HTTPS players of 200 films at 1 Mbit/s, on one core"),
    Row("line.versus.players.cpu", "their CPU time for a byte", "{:.1f} ns"),
    Row("line.versus.https.http1", "HTTPS downloads of 200 films, with HTTP/1.1", "{:.0f} MB/s", is_in_readme=True),
    Row("line.versus.https.http1_cpu", "their CPU time for a byte", "{:.1f} ns"),
    Row("line.versus.https.popular", "the same downloads from ten popular films", "{:.0f} MB/s"),
    Row("line.versus.https.http2", "HTTPS downloads with HTTP/2", "{:.0f} MB/s"),
    Row("line.versus.https.http2_cpu", "their CPU time for a byte", "{:.1f} ns"),
    Row("line.versus.idle.cpu", "an idle relay: CPU time in a second", "{:.1f} ms"),
    Row("line.versus.idle.wakeups", "its wake-ups in a second"),
]

# Results of this node alone. One run of each is enough, since most are the worst of many cases.
OWN_RESULTS = [
    Row("line.miss.then_hit", "first byte of a cached film", "{:.0f} ms"),
    Row("line.miss.first_byte", "first byte of a film that the relay must first find", "{:.0f} ms"),
    Row("nat.cold_start.worst_s", "from a node's start behind a NAT to its first connection", "{:.1f} s"),
    Row("nat.matrix.worst_s", "until 1 MiB has arrived and the path is the best possible", "{:.1f} s"),
    Row("nat.nostun.worst_s", "the same without STUN", "{:.1f} s"),
    Row("nat.rebind.worst_s", "from a new public address to the next film", "{:.1f} s"),
    Row("soak.memory.relay", "growth of a relay's memory in an hour, beyond that of the chain", "{:.1f} MB"),
    Row("soak.memory.validator", "that of a validator that is also the super-node", "{:.1f} MB"),
    Row("soak.process.relay", "growth of the relay's whole process in an hour, scaled to blocks of 3 s", "{:.1f} MB"),
    Row("soak.process.validator", "that of the validator's", "{:.1f} MB"),
    Row("soak.descriptors.relay", "growth of the relay's open descriptors in an hour", "{:.1f}"),
    Row("soak.descriptors.validator", "that of the validator's", "{:.1f}"),
    Row("dht.flood", "memory of a directory that 1,000 peers have flooded with records", "{:.0f} MB"),
]


def side_cells(row: Row, result: Result) -> list[str]:
    """The figures of this node and of the best other side. Both are empty if no program is compared."""
    detail = result["detail"]
    others = [side for side in detail if side not in (OWN, "runs")]
    if OWN not in detail or not others:
        return ["", ""]

    choose = max if result["better"] == "higher" else min
    best = choose(others, key=detail.get)
    library = next((name for prefix, name in LIBRARIES.items() if row.bench.startswith(prefix)), "")
    name = OTHERS[best].format(library)
    return [row.figure.format(detail[OWN]), f"{name}: {row.figure.format(detail[best])}"]


def rounded(value: float) -> str:
    """Two decimals, or more if these would be zero."""
    return f"{round(value, 2) or round(value, 4):g}"


def bold_if_missed(figure: str, result: Result) -> str:
    target = result.get("target", result["value"])
    is_met = result["value"] >= target if result["better"] == "higher" else result["value"] <= target
    return figure if is_met else f"**{figure}**"


def goal(result: Result, show: Callable[[float], str]) -> str:
    if "target" not in result:
        return ""
    return f"{'at least' if result['better'] == 'higher' else 'at most'} {show(result['target'])}"


def goal_cells(result: Result) -> list[str]:
    """The median, the spread and the goal."""
    median = rounded(result["value"]) + (" ×" if result["unit"].startswith("x ") else "")
    spread = " to ".join(dict.fromkeys(map(rounded, result["spread"])))
    return [bold_if_missed(median, result), spread, goal(result, rounded)]


def own_cells(row: Row, result: Result) -> list[str]:
    show = row.figure.format
    return [row.what, bold_if_missed(show(result["value"]), result), goal(result, show), f"`{row.bench}`"]


def table(heads: list[str], rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [heads, ["---"] * len(heads), *rows])


def step_rows() -> list[list[str]]:
    """Each step with the levels that have it, and what it runs."""
    named = {"default": levels.DEFAULT, "full": levels.FULL, "long": levels.LONG}
    found: dict[tuple[str, str], list[str]] = {}
    for name, level in named.items():
        for suite in level.suites:
            ignored = ", also the ignored ones" if suite.has_ignored else ""
            found.setdefault((suite.name, f"nextest's profile `{suite.profile}`{ignored}"), []).append(name)
        for step in level.steps:
            found.setdefault((step.name, f"`{step.command}`".replace("|", r"\|")), []).append(name)
    return [[step, ", ".join(names), runs] for (step, runs), names in found.items()]


def tables(results: dict[str, Result]) -> dict[str, str]:
    """The table of each page."""
    heads = ["what", "this node", "the other side at its best"]
    rows = [row for row in COMPARISONS if row.bench in results]
    sides = {row: [row.what, *side_cells(row, results[row.bench])] for row in rows}
    with_goals = [sides[row] + goal_cells(results[row.bench]) for row in rows]
    own = [own_cells(row, results[row.bench]) for row in OWN_RESULTS if row.bench in results]
    return {
        "README.md": table(heads, [sides[row] for row in rows if row.is_in_readme]),
        "docs/versus.md": table([*heads, "result", "spread", "goal"], with_goals),
        "docs/benchmarks.md": table(["what", "result", "goal", "benchmark"], own),
        "docs/design/steps.md": table(["step", "levels", "runs"], step_rows()),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()

    lines = (ROOT / "docs/results.jsonl").read_text(encoding="utf-8").splitlines()
    results = {result["bench"]: result for result in map(json.loads, lines)}
    single = [row.bench for row in COMPARISONS if row.bench in results and "spread" not in results[row.bench]]
    if single:
        sys.exit(f"docs/results.jsonl has only one run of {', '.join(single)}; repeat it with --runs 3")

    for page, expected in tables(results).items():
        text = (ROOT / page).read_text(encoding="utf-8")
        found = TABLE.search(text)
        if not found:
            sys.exit(f"{page} has lost its table of figures, or the comment before it")

        if options.write:
            (ROOT / page).write_text(text.replace(found[0], expected), encoding="utf-8")
        elif found[0] != expected:
            sys.exit(f"the table of {page} is out of date; run scripts/figures.py --write")
    print("the figures agree with docs/results.jsonl")


if __name__ == "__main__":
    main()
