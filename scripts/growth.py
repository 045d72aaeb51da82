#!/usr/bin/env python3
"""Computes how fast memory, descriptors and latency grow, from the samples of scripts/soak.sh.

The chain's database keeps its log in memory until that has 64 MiB, which takes 70 minutes with a block each second.
Then it flushes the log, and at the first time opens about 100 further files. Each node does that at a time of its own.
So growth is measured between a node's own low points, or in a shorter run before its first flush.
"""

import argparse
import json
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import linear_regression

HOUR = 3600

# Longest warm-up, in seconds. By then the chain keeps the states of 256 blocks, and the relays' caches are full.
MAX_WARM_UP = 1800

# MB by which the memory falls from one round to the next at a flush, at least.
FLUSH_MB = 20

# Number of rounds that a flush can take.
FLUSH_ROUNDS = 3

# The soak test's chain has three blocks in the time of a real one.
SPEED_UP = 3

# One line of scripts/bench.sh.
Result = dict[str, object]


@dataclass(frozen=True)
class Sample:
    """What a node uses at the second `at`. `memory` is anonymous memory in MB."""

    at: float
    memory: float
    descriptors: float


class Node:
    """The samples of a node. `rounds` has the minimum of each round: buffers come and go, but a leak raises that."""

    def __init__(self, text: str) -> None:
        by_round: dict[float, list[Sample]] = {}
        for at, memory, descriptors, number in rows(text):
            by_round.setdefault(number, []).append(Sample(at, memory, descriptors))

        self.samples = [sample for samples in by_round.values() for sample in samples]
        self.rounds = [
            Sample(samples[0].at, min(it.memory for it in samples), min(it.descriptors for it in samples))
            for samples in by_round.values()
        ]

        # The indexes of the rounds in which a flush begins. A fall during the warm-up has other causes.
        self.flushes: list[int] = []
        for index, (before, after) in enumerate(pairwise(self.rounds), start=1):
            has_fallen = after.at > MAX_WARM_UP and before.memory - after.memory > FLUSH_MB
            if has_fallen and (not self.flushes or index >= self.flushes[-1] + FLUSH_ROUNDS):
                self.flushes.append(index)

    def before_flushes(self) -> list[Sample]:
        return self.rounds[: self.flushes[0]] if self.flushes else self.rounds

    def low_points(self) -> list[Sample]:
        """The round with the least memory at each flush."""
        return [min(self.rounds[index : index + FLUSH_ROUNDS], key=lambda it: it.memory) for index in self.flushes]

    def between_flushes(self) -> float | None:
        """MB an hour from the first low point to the last; `None` without two flushes."""
        lows = self.low_points()
        return (lows[-1].memory - lows[0].memory) / (lows[-1].at - lows[0].at) * HOUR if len(lows) > 1 else None


def rows(text: str) -> list[list[float]]:
    return [[float(word) for word in line.split()] for line in text.splitlines()]


def slope(points: dict[float, float], since: float) -> float:
    """Growth in an hour of values by their second, by linear regression."""
    times = [at for at in points if at >= since]
    return linear_regression(times, [points[at] for at in times]).slope * HOUR


def result(name: str, value: float, unit: str, target: float | None, **detail: object) -> Result:
    return {
        "bench": f"soak.{name}",
        "value": round(value, 3),
        "unit": unit,
        "better": "lower",
        "target": target,
        "detail": detail,
    }


def beyond_chain(node: Node, bare: Node, warm_up: float) -> float:
    """MB an hour by which a node grows faster than one that carries only the chain."""
    own = node.between_flushes()
    of_chain = bare.between_flushes()
    if own is not None and of_chain is not None:
        return own - of_chain

    pairs = zip(node.before_flushes(), bare.before_flushes(), strict=False)
    return slope({it.at: it.memory - other.memory for it, other in pairs}, warm_up)


def node_results(name: str, node: Node, bare: Node, warm_up: float) -> list[Result]:
    whole = node.between_flushes()
    settled = node.before_flushes() if whole is None else node.rounds[node.flushes[0] + FLUSH_ROUNDS :]
    results = [
        result(
            f"memory.{name}",
            beyond_chain(node, bare, warm_up),
            "MB/h beyond a node that carries the chain alone",
            target=3,
            hours=round(node.samples[-1].at / HOUR, 1),
            most_mb=max(it.memory for it in node.samples),
            least_mb_of_each_round=[it.memory for it in node.rounds],
            least_mb_of_the_chain_alone=[it.memory for it in bare.rounds],
        ),
        result(
            f"descriptors.{name}",
            slope({it.at: it.descriptors for it in settled}, warm_up),
            "descriptors/h",
            target=5,
            most=max(it.descriptors for it in node.samples),
        ),
    ]
    if whole is not None:
        lows = [{"s": it.at, "mb": it.memory} for it in node.low_points()]
        unit = "MB/h, scaled to blocks of 3 s"
        results.append(result(f"process.{name}", whole / SPEED_UP, unit, target=10, low_points=lows))
    return results


def latency_result(text: str, warm_up: float) -> Result:
    """`text` has a line for each round, which begins with its second and the p50 and p99 of the first byte in ms."""
    p50 = {row[0]: row[1] for row in rows(text)}
    p99 = {row[0]: row[2] for row in rows(text)}
    return result(
        "latency",
        slope(p99, warm_up),
        "ms/h of the rounds' time to first byte, p99",
        target=None,
        p50_slope_ms_per_h=round(slope(p50, warm_up), 3),
        largest_p99_ms=max(p99.values()),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the folder of a soak test, with its files *.samples and rounds")
    folder = parser.parse_args().folder

    bare = Node((folder / "bare.samples").read_text())
    warm_up = min(bare.samples[-1].at / 2, MAX_WARM_UP)
    results = []
    for name in ("validator", "relay"):
        results += node_results(name, Node((folder / f"{name}.samples").read_text()), bare, warm_up)
    results.append(latency_result((folder / "rounds").read_text(), warm_up))

    for each in results:
        print(json.dumps(each, separators=(",", ":")))


if __name__ == "__main__":
    main()
