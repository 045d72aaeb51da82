"""Results of runs, in the format of scripts/bench.sh."""

import json
import statistics
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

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


def print_result(
    name: str, value: float, unit: str, target: float | None, detail: Mapping[str, object], better: str = "lower"
) -> None:
    goal = {} if target is None else {"target": round(target, 2)}
    fields = {"bench": name, "value": round(value, 2), "unit": unit, "better": better, **goal, "detail": detail}
    print(json.dumps(fields), flush=True)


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

    def is_met(self) -> bool:
        if self.target is None:
            return True
        return self.value >= self.target if self.is_higher_better else self.value <= self.target

    def report(self) -> bool:
        """Prints the figure, and returns whether it meets its target."""
        detail = {key: round(statistics.median(run.detail[key] for run in self.runs), 2) for key in self.runs[0].detail}
        values = [round(run.value, 2) for run in self.runs]
        better = "higher" if self.is_higher_better else "lower"
        print_result(self.name, self.value, self.runs[0].unit, self.target, {"runs": values, **detail}, better)

        if not self.is_met():
            print(f"target missed: {self.name}", file=sys.stderr)
        return self.is_met()
