"""Runs the cases of scripts/scale.sh, which describes the options."""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from http.client import HTTPException
from pathlib import Path

from network import Failed, Lab, require
from results import Result

from scale import crowd, isolation, power, reading, small_machine, starting, writing
from scale.disk import Disk

# What ends a case, but not the others.
FAILURES = (Failed, HTTPException, OSError, subprocess.SubprocessError)

PLACES = ("origin", "cache")
SIZES = ("empty", "large")

CASES: dict[str, Callable[[Lab], list[Result]]] = {
    **{f"read.{it}.few": partial(reading.cold_films, it, reading.FEW_VIEWERS) for it in PLACES},
    **{f"read.{it}.many": partial(reading.cold_films, it, 60) for it in PLACES},
    **{f"write.publish.{it}": partial(writing.publication, it == "large") for it in SIZES},
    **{f"write.fill.one.{it}": partial(writing.fills, 1, it == "large") for it in SIZES},
    **{f"write.fill.six.{it}": partial(writing.fills, 6, it == "large") for it in SIZES},
    "write.copy": writing.copy,
    **{f"check.{it}": partial(writing.check, it) for it in PLACES},
    **{f"start.{it}": partial(starting.starts, it) for it in PLACES},
    "isolation": isolation.hits,
    "power.model": power.model,
    "power.publish": power.publications,
    "power.fill": power.fills,
    "viewers": crowd.viewers,
    "small_machine": small_machine.small_machine,
}


def fields(case: str, result: Result) -> dict[str, object]:
    """A result in the format of scripts/bench.sh. `at_least=0` means that higher is better, without a target."""
    target = result.at_least or result.at_most
    return {
        "bench": f"scale.{case}.{result.name}",
        "value": round(result.value, 2),
        "unit": result.unit,
        "better": "lower" if result.at_least is None else "higher",
        **({} if target is None else {"target": round(target, 2)}),
        "detail": {key: round(value, 2) for key, value in result.detail.items()},
    }


def is_met(result: Result) -> bool:
    if result.at_least is not None:
        return result.value >= result.at_least
    return result.at_most is None or result.value <= result.at_most


def keep_logs(folder: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for log in folder.glob("*/*.log"):
        shutil.copy(log, target / f"{log.parent.name}-{log.name}")


def run(case: str, options: argparse.Namespace) -> list[Result]:
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        if options.keep:
            cleanup.callback(keep_logs, folder, options.keep / case)
        return CASES[case](Lab(folder, cleanup, options.quick))


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/scale.sh", add_help=False)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--keep", type=Path, metavar="FOLDER")
    for flag in ("--quick", "--check", "--list", "--trace"):
        parser.add_argument(flag, action="store_true")
    options = parser.parse_intermixed_args()
    if options.trace and not options.keep:
        parser.error("--trace needs --keep")

    selected = []
    for name in options.cases:
        matching = [case for case in CASES if case.startswith(name) or name.startswith(f"{case}.")]
        selected += matching or parser.error(f"no case begins with {name}; --list prints them")
    options.cases = list(dict.fromkeys(selected or CASES))
    return options


def main() -> int:
    options = parse()
    if options.list:
        print(*options.cases, sep="\n")
        return 0

    require(os.getpid() == 1, "only scripts/scale.sh gives the lab its own mounts")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("interrupted"))
    Disk.is_traced = options.trace

    has_failed = False
    for case in options.cases:
        try:
            results = run(case, options)
        except FAILURES as error:
            print(f"FAILED: {case}: {error}", file=sys.stderr, flush=True)
            has_failed = True
            continue

        for result in results:
            print(json.dumps(fields(case, result)), flush=True)
            if not is_met(result):
                print(f"target missed: scale.{case}.{result.name}", file=sys.stderr)
                has_failed |= options.check
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
