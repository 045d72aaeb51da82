"""Runs the cases of scripts/lab.sh, which describes the options."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from http.client import HTTPException
from pathlib import Path

import certificates
import line_cases
from faults import cases as faults
from nat import cases as nat_cases
from network import Failed, Lab, require
from results import Result, Summary
from scale import cases as scale_cases
from scale.disk import Disk

# What ends a case, but not the others.
FAILURES = (AssertionError, Failed, HTTPException, OSError, subprocess.SubprocessError)

# The cases of each group, whose name is the first word of their results.
GROUPS = {"line": line_cases.CASES, "nat": nat_cases.CASES, "scale": scale_cases.CASES}

# Beginnings of the cases that run only if they are named.
ON_REQUEST = {"line": line_cases.ON_REQUEST, "nat": nat_cases.ON_REQUEST, "scale": ()}

# Returns the results of one run.
Run = Callable[[], list[Result]]


def keep_logs(folder: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for log in [*folder.glob("*/*.log"), *folder.glob("*/*/node.log"), *folder.glob("*/*.png")]:
        shutil.copy(log, target / "-".join(log.relative_to(folder).parts))


def run(case: str, number: int, options: argparse.Namespace) -> list[Result]:
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        if options.keep:
            cleanup.callback(keep_logs, folder, options.keep / f"{case}-{number}")
        try:
            return GROUPS[options.group][case](Lab(folder, cleanup, options.quick))
        except FAILURES as error:
            print(f"FAILED: {case}: {error}", file=sys.stderr, flush=True)
            raise


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="lab", usage="--help describes the options", add_help=False)
    parser.add_argument("group", choices=GROUPS)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--runs", type=int, choices=range(1, 100), metavar="N")
    parser.add_argument("--parallel", type=int, choices=range(1, 100), default=1, metavar="N")
    parser.add_argument("--keep", type=Path, metavar="FOLDER")
    for flag in ("--quick", "--check", "--list", "--trace"):
        parser.add_argument(flag, action="store_true")
    options = parser.parse_intermixed_args()
    if options.trace and not options.keep:
        parser.error("--trace needs --keep")

    cases = GROUPS[options.group]
    selected = []
    for name in options.cases:
        generated = faults.generate(name) if options.group == "line" else {}
        matching = [case for case in cases if case.startswith(name) or name.startswith(f"{case}.")]
        matching = [name] if name in cases else matching
        selected += list(generated) or matching or parser.error(f"no case begins with {name}; --list prints them")
        cases.update(generated)

    everything = [case for case in cases if options.list or not case.startswith(ON_REQUEST[options.group])]
    has_released = "NSN_RELEASED" in os.environ or any("released" in name for name in options.cases)
    options.cases = [case for case in dict.fromkeys(selected or everything) if has_released or "released" not in case]
    return options


def schedule(case: str, options: argparse.Namespace, threads: ThreadPoolExecutor) -> Iterator[Run]:
    """The runs of a case. Those of a model disk use the main thread, so that a signal unmounts it."""
    is_line = options.group == "line"
    for number in range(options.runs or (line_cases.default_runs(case, options.quick) if is_line else 1)):
        work = partial(run, case, number, options)
        yield work if options.group == "scale" else threads.submit(work).result


def report(case: str, runs: list[Run], options: argparse.Namespace) -> bool:
    """Prints the results of a case, and returns whether it has passed."""
    try:
        figures = zip(*(results() for results in runs), strict=True)
    except FAILURES:
        return False

    are_met = [Summary(f"{options.group}.{case}", list(figure)).report() for figure in figures]
    return all(are_met) or not options.check


def main() -> int:
    options = parse()
    if options.list:
        print(*options.cases, sep="\n")
        return 0

    require(os.getpid() == 1, "only scripts/lab.sh gives the lab its own mounts")
    if options.group == "nat":
        certificates.replace_file(Path("/etc/resolv.conf"), nat_cases.RESOLVERS)
    if options.group != "scale":
        certificates.set_up()
        # libfaketime names its shared memory after a process id, and fails on that of an earlier lab.
        subprocess.run(["mount", "-t", "tmpfs", "shm", "/dev/shm"], check=True)
    else:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("interrupted"))
        Disk.is_traced = options.trace

    with ThreadPoolExecutor(options.parallel) as threads:
        scheduled = {case: list(schedule(case, options, threads)) for case in options.cases}
        have_passed = [report(case, runs, options) for case, runs in scheduled.items()]
    return int(not all(have_passed))


if __name__ == "__main__":
    sys.exit(main())
