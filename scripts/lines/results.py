"""Results of runs, in the format of scripts/bench.sh."""

import statistics
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Result:
    """A figure of one run, with either `at_least` or `at_most` as its target."""

    name: str
    value: float
    unit: str
    at_least: float | None = None
    at_most: float | None = None
    # Whether each run has to meet the target, and not only the median.
    in_each_run: bool = False
    detail: dict[str, float] = field(default_factory=dict)


class Summary:
    """One figure over several runs."""

    def __init__(self, case: str, runs: list[Result]) -> None:
        self.name = f"line.{case}.{runs[0].name}"
        self.runs = runs
        self.is_higher_better = runs[0].at_least is not None

        values = [run.value for run in runs]
        worst = min(values) if self.is_higher_better else max(values)
        self.value = worst if runs[0].in_each_run else statistics.median(values)
        self.target = statistics.median(run.at_least or run.at_most or 0 for run in runs)

    def is_met(self) -> bool:
        return self.value >= self.target if self.is_higher_better else self.value <= self.target

    def fields(self) -> dict[str, object]:
        detail = {key: round(statistics.median(run.detail[key] for run in self.runs), 2) for key in self.runs[0].detail}
        return {
            "bench": self.name,
            "value": round(self.value, 2),
            "unit": self.runs[0].unit,
            "better": "higher" if self.is_higher_better else "lower",
            "target": round(self.target, 2),
            "detail": {"runs": [round(run.value, 2) for run in self.runs], **detail},
        }
