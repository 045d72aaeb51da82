"""Results of runs, in the format of scripts/bench.sh."""

import json
import statistics
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from network import Lab


@dataclass(frozen=True)
class Result:
    """A figure of one run, with either `at_least` or `at_most` as its target.

    `at_least=0` means that higher is better, without a target.
    """

    name: str
    value: float
    unit: str
    at_least: float | None = None
    at_most: float | None = None
    # Whether each run has to meet the target, and not only the median.
    in_each_run: bool = False
    detail: dict[str, float] = field(default_factory=dict)


Case = Callable[[Lab], list[Result]]


def accepted_limit(name: str, is_higher_better: bool) -> float | None:
    """The worst value that misses.txt accepts for a result; `None` if it is not listed."""
    for line in Path(__file__).with_name("misses.txt").read_text().splitlines():
        if line.split()[:1] == [name]:
            recorded, percent = map(float, line.split()[1:])
            return recorded * (1 + (-percent if is_higher_better else percent) / 100)
    return None


class Summary:
    """One figure over several runs."""

    def __init__(self, case: str, runs: list[Result]) -> None:
        self.name = f"{case}.{runs[0].name}"
        self.runs = runs
        self.is_higher_better = runs[0].at_least is not None

        values = [run.value for run in runs]
        worst = min(values) if self.is_higher_better else max(values)
        self.value = worst if runs[0].in_each_run else statistics.median(values)
        targets = [target for run in runs if (target := run.at_least or run.at_most) is not None]
        self.target = statistics.median(targets) if targets else None

    def meets(self, limit: float) -> bool:
        return self.value >= limit if self.is_higher_better else self.value <= limit

    def report(self) -> bool:
        """Prints the figure, and returns whether it meets its target or is an accepted miss."""
        detail = {key: round(statistics.median(run.detail[key] for run in self.runs), 2) for key in self.runs[0].detail}
        fields = {
            "bench": self.name,
            "value": round(self.value, 2),
            "unit": self.runs[0].unit,
            "better": "higher" if self.is_higher_better else "lower",
            **({} if self.target is None else {"target": round(self.target, 2)}),
            "detail": {"runs": [round(run.value, 2) for run in self.runs], **detail},
        }
        print(json.dumps(fields), flush=True)
        if self.target is None or self.meets(self.target):
            return True

        limit = accepted_limit(self.name, self.is_higher_better)
        is_accepted = limit is not None and self.meets(limit)
        remark = "" if limit is None else ", as recorded" if is_accepted else f", and worse than {limit:.3g}"
        print(f"target missed: {self.name}{remark}", file=sys.stderr)
        return is_accepted
