#!/usr/bin/env python3
"""Checks that the comparisons in the README and in docs/versus.md are those of docs/results.jsonl.

That file is the output of scripts/bench.sh. A comparison that it lacks has no row. With --write, this replaces the
tables. Exit status 1 if one differs.
"""

import argparse
import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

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
LIBRARIES = {"overlay": "gossipsub", "dht": "libp2p-kad"}


@dataclass(frozen=True)
class Row:
    bench: str
    what: str
    # Format of each side's figure.
    figure: str = "{:,.0f}"
    is_in_readme: bool = False


ROWS = [
    Row("overlay.versus.quic.bytes", "gossip among 100 nodes over QUIC: bytes for a delivery", is_in_readme=True),
    Row("overlay.versus.quic.p99", "its delay, p99", "{:.2f} s", is_in_readme=True),
    Row("overlay.versus.quic.lost", "its lost deliveries"),
    Row("overlay.versus.tcp.bytes", "gossip over TCP: bytes for a delivery"),
    Row("overlay.versus.tcp.p99", "its delay, p99", "{:.2f} s"),
    Row("overlay.versus.tcp.lost", "its lost deliveries"),
    Row("dht.versus.silent.present", "directory: a lookup among silent nodes, p95", "{:,.0f} ms", is_in_readme=True),
    Row("dht.versus.silent.found", "the share of keys that it finds", "{:.2f}"),
    Row("dht.versus.silent.absent", "a lookup for a key without a provider, p95", "{:,.0f} ms"),
    Row("dht.versus.provide", "requests of lookups to provide 10,000 keys", is_in_readme=True),
    Row("nat.versus.direct", "NAT traversal: direct paths in 16 pairs of NATs", is_in_readme=True),
    Row("nat.versus.arrived", "pairs in which 1 MiB arrives"),
    Row("nat.versus.time", "its mean time, where it arrives with both", "{:.2f} s"),
    Row("line.versus.connections.quic.memory", "memory for a QUIC connection", "{:.0f} KiB", is_in_readme=True),
    Row("line.versus.connections.quic.cpu", "its CPU time", "{:.1f} ms", is_in_readme=True),
    Row("line.versus.connections.tcp.memory", "memory for a TCP connection", "{:.0f} KiB"),
    Row("line.versus.connections.tcp.cpu", "its CPU time", "{:.1f} ms"),
    Row("line.versus.film.1pct.rate", "relay: an uncached film with 1 % loss", "{:.1f} Mbit/s", is_in_readme=True),
    Row("line.versus.film.1pct.seek", "a seek in it", "{:.2f} s", is_in_readme=True),
    Row("line.versus.film.0pct.rate", "an uncached film without loss", "{:.1f} Mbit/s"),
    Row("line.versus.film.0pct.seek", "a seek in it", "{:.2f} s"),
    Row("line.versus.far_source.use", "20 viewers of a source 600 ms away: their share of its line"),
    Row("line.versus.far_source.failed", "viewers that it fails"),
    Row("line.versus.https.players", "HTTPS players at 1 Mbit/s on one core", is_in_readme=True),
    Row("line.versus.https.players_cpu", "their CPU time for a byte", "{:.1f} ns"),
    Row("line.versus.https.http1", "HTTPS downloads with HTTP/1.1", "{:.0f} MB/s"),
    Row("line.versus.https.http1_cpu", "their CPU time for a byte", "{:.1f} ns"),
    Row("line.versus.https.http2", "HTTPS downloads with HTTP/2", "{:.0f} MB/s"),
    Row("line.versus.https.http2_cpu", "their CPU time for a byte", "{:.1f} ns"),
    Row("line.versus.idle.cpu", "an idle relay: CPU time in a second", "{:.1f} ms"),
    Row("line.versus.idle.wakeups", "its wake-ups in a second"),
]


def side_cells(row: Row, result: Result) -> list[str]:
    """The figures of this node and of the best other side. Both are empty if no program is compared."""
    detail = result["detail"]
    if OWN not in detail:
        return ["", ""]

    choose = max if result["better"] == "higher" else min
    best = choose((side for side in detail if side not in (OWN, "runs")), key=detail.get)
    name = OTHERS[best].format(LIBRARIES.get(row.bench.split(".")[0]))
    return [row.figure.format(detail[OWN]), f"{name}: {row.figure.format(detail[best])}"]


def rounded(value: float) -> str:
    """Two decimals, or more if these would be zero."""
    return f"{round(value, 2) or round(value, 4):g}"


def goal_cells(result: Result) -> list[str]:
    """The median, the spread and the goal."""
    is_higher_better = result["better"] == "higher"
    is_met = result["value"] >= result["target"] if is_higher_better else result["value"] <= result["target"]
    median = rounded(result["value"]) + (" ×" if result["unit"].startswith("x ") else "")
    return [
        median if is_met else f"**{median}**",
        " to ".join(dict.fromkeys(map(rounded, result["spread"]))),
        f"{'at least' if is_higher_better else 'at most'} {rounded(result['target'])}",
    ]


def table(heads: list[str], rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [heads, ["---"] * len(heads), *rows])


def tables(results: dict[str, Result]) -> dict[str, str]:
    """The table of each page."""
    heads = ["what", "this node", "the other side at its best"]
    rows = [row for row in ROWS if row.bench in results]
    sides = {row: [row.what, *side_cells(row, results[row.bench])] for row in rows}
    with_goals = [sides[row] + goal_cells(results[row.bench]) for row in rows]
    return {
        "README.md": table(heads, [sides[row] for row in rows if row.is_in_readme]),
        "docs/versus.md": table([*heads, "result", "spread", "goal"], with_goals),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()

    lines = (ROOT / "docs/results.jsonl").read_text(encoding="utf-8").splitlines()
    results = {result["bench"]: result for result in map(json.loads, lines)}
    single = [name for name, result in results.items() if "spread" not in result]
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
            sys.exit(f"the figures of {page} are not those of docs/results.jsonl; run scripts/figures.py --write")
    print("the figures agree with docs/results.jsonl")


if __name__ == "__main__":
    main()
