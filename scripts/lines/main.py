"""Runs the cases of scripts/lines.sh, which describes the options."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import certificates
import fetching
import first_node
import founding
import last_mile
import one_link
import sending
import uploads
from faults import cases as faults
from fetching import LOSSY
from network import Failed, Lab, Line
from operating import cases as operating
from results import Result, Summary

# What ends a case, but not the others.
FAILURES = (AssertionError, Failed, OSError, subprocess.TimeoutExpired)

TABLE = [Line(50, rtt, loss) for rtt in (20, 100, 250) for loss in (0, 0.1, 1, 2)]
SHARED = [Line(20, 40, queue_ms=50), Line(20, 100, queue_ms=100), Line(20, 100, queue_ms=10)]

CASES: dict[str, Callable[[Lab], list[Result]]] = {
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
SCENARIOS: dict[str, Callable[[Lab], list[Result]]] = {
    "last_mile.cubic": last_mile.cubic,
    "link.rules": one_link.rules,
    "link.refused": one_link.refused,
    "link.secrets": one_link.secrets,
    **{f"link.{how}": partial(one_link.failure, how) for how in ("kill", "silence")},
    "link.nearest": one_link.nearest,
    "link.crowd.limit": partial(one_link.crowd, True),
    "link.crowd.line": partial(one_link.crowd, False),
    "link.shared_name": one_link.shared_name,
    "founding": founding.founding,
    "first_node.alone": first_node.alone,
    "first_node.firewall": first_node.firewall,
    "first_node.staging": first_node.staging,
    "first_node.port": first_node.port,
    **operating.NAMED,
}
CASES |= SCENARIOS | faults.NAMED


def default_runs(case: str, is_quick: bool) -> int:
    """The number of runs of a case without `--runs`."""
    # About one run in ten is slow, which docs/design/lines.md names as a limit.
    if case == "film.jitter":
        return 3
    if is_quick or case in SCENARIOS or case.startswith("faults"):
        return 1
    return 5 if case == "dip" else 3


def keep_logs(folder: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for log in [*folder.glob("host*/*.log"), *folder.glob("host*/*.png")]:
        shutil.copy(log, target / f"{log.parent.name}-{log.name}")


def run(case: str, number: int, options: argparse.Namespace) -> list[Result]:
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        if options.keep:
            cleanup.callback(keep_logs, folder, options.keep / f"{case}-{number}")
        try:
            return CASES[case](Lab(folder, cleanup, options.quick))
        except FAILURES as error:
            print(f"FAILED: {case}: {error}", file=sys.stderr, flush=True)
            raise


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/lines.sh", add_help=False)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--runs", type=int, choices=range(1, 100), metavar="N")
    parser.add_argument("--parallel", type=int, choices=range(1, 100), default=1, metavar="N")
    parser.add_argument("--keep", type=Path, metavar="FOLDER")
    for flag in ("--quick", "--check", "--list"):
        parser.add_argument(flag, action="store_true")
    options = parser.parse_intermixed_args()

    selected = []
    for name in options.cases:
        generated = faults.generate(name)
        matching = [case for case in CASES if case.startswith(name) or name.startswith(f"{case}.")]
        selected += list(generated) or matching or parser.error(f"no case begins with {name}; --list prints them")
        CASES.update(generated)

    # The fault test measures no line, and takes an hour.
    everything = [case for case in CASES if options.list or case not in faults.NAMED]
    has_released = "NSN_RELEASED" in os.environ or any("released" in name for name in options.cases)
    options.cases = [case for case in dict.fromkeys(selected or everything) if has_released or "released" not in case]
    return options


def main() -> int:
    options = parse()
    if options.list:
        print(*options.cases, sep="\n")
        return 0

    certificates.set_up()
    has_failed = False
    with ThreadPoolExecutor(options.parallel) as threads:
        started = {}
        for case in options.cases:
            count = options.runs or default_runs(case, options.quick)
            started[case] = [threads.submit(run, case, number, options) for number in range(count)]

        for case, runs in started.items():
            try:
                figures = zip(*(it.result() for it in runs), strict=True)
            except FAILURES:
                has_failed = True
                continue

            for summary in (Summary(case, list(figure)) for figure in figures):
                print(json.dumps(summary.fields()), flush=True)
                if not summary.is_met():
                    print(f"target missed: {summary.name}", file=sys.stderr)
                    has_failed |= options.check
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
