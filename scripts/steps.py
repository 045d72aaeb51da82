#!/usr/bin/env python3
"""Runs the steps of `scripts/test.sh`, which sets the environment and describes the options.
`levels.py` lists the steps.

A step whose inputs are the same as when it last passed is not repeated. The inputs are files of the
checkout, the program nsn-node or its sources, and variables such as NSN_FUZZ_CASES. For the Rust tests this is decided
for each test program. What passed is remembered in the folder `passed` of the build cache.

At the end, the durations of the slowest tests, of each test program and of all steps are printed, and the
tests that failed, were flaky or were skipped. All tests are in `target/nextest/*/junit.xml` of the checkout.
"""

import argparse
import hashlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
import xml.etree.ElementTree as ET
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import cache
from itertools import accumulate
from pathlib import Path

from levels import CHAIN, CHANGED, DATA, DEFAULT, FULL, LONG, SOURCES
from rights import NETWORKS

TARGET = Path(os.environ["CARGO_TARGET_DIR"])
NODE = Path(os.environ["NSN_NODE"])
STARTED = int(os.environ["NSN_STARTED"])
PASSED = TARGET / "passed"
LOGS = TARGET / "logs"
# Seconds that each Rust test took when it last ran, by program.
DURATIONS = TARGET / "nextest" / "durations.json"
# What nextest would ask Cargo for in each run. With these files, tests run while Cargo builds something else.
LISTED = {name: TARGET / "nextest" / f"{name}.json" for name in ("binaries-metadata", "cargo-metadata")}
NEXTEST = "cargo nextest run --no-fail-fast " + shlex.join(f"--{name}={file}" for name, file in LISTED.items())
# Variables that change what the tests do.
VARIABLES = ("NSN_FUZZ_CASES", "NSN_REQUIRE_NATLAB", "NSN_REQUIRE_WEB", "NSN_TEST_PROGRAM")
# Days after which a passed step runs again, since browsers and other installed programs change.
MAX_AGE = 7
# Steps that run at the same time. Most of them wait for nodes most of the time.
PARALLEL = 3
# Rust tests that run at the same time, for each core. They wait for blocks or timers half of the time.
TESTS_PER_CORE = 2
# Tests that took at least this many seconds are listed.
SLOW = 5
# Lines from the end of a failed step's output that the summary repeats, since CI may keep only the end of a run.
LAST_LINES = 12
# Seconds of tests that `--changed` gives each core.
QUICK_SECONDS = 35
# Exit status of nextest if it has run all tests, and some have failed.
TESTS_FAILED = 100
# Profiles of nextest whose tests need not run if those of another one have passed.
INCLUDED_IN = {"changed": "default", "nodes": "e2e"}
# Kinds of NATs, which are rows of the lab's matrix.
NATS = ("open", "full_cone", "port_restricted", "symmetric", "double", "udp_blocked", "ipv6", "dual_stack", "ds_lite")
# The line with which a step or a Rust test says that it lacks a program or a right.
SKIPPED = re.compile(r"^SKIPPED[^:\n]*: (.*)", re.M)

BUILDING = threading.Lock()


def say(text):
    passed = int(time.time()) - STARTED
    # `print` writes the line break separately, so that lines of two threads can join.
    sys.stderr.write(f"[{passed // 60:02}:{passed % 60:02}] {text}\n")


@cache
def file_hash(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def tree_hash(paths):
    """A hash of the files below `paths`, with changes that are not committed."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths]
    names = subprocess.run(command, capture_output=True, check=True, text=True).stdout.split("\0")
    files = sorted({name for name in names if os.path.isfile(name)})
    return hashlib.sha256("".join(f"{name} {file_hash(name)}\n" for name in files).encode()).hexdigest()


class Inputs:
    """Remembers with which inputs a step has passed."""

    def __init__(self, *parts):
        variables = [f"{name}={os.environ.get(name)}" for name in VARIABLES]
        text = "\n".join([*map(str, parts), *variables])
        self.record = PASSED / hashlib.sha256(text.encode()).hexdigest()

    def have_passed(self):
        return self.record.exists() and time.time() - self.record.stat().st_mtime < MAX_AGE * 24 * 3600

    def pass_now(self):
        PASSED.mkdir(exist_ok=True)
        self.record.touch()


@dataclass
class Test:
    """The result of a Rust test."""

    program: str
    name: str
    seconds: float
    # "FLAKY" if only a second attempt passed, "FAILED", or empty.
    fault: str
    # Why it has tested nothing, or empty.
    skipped: str


def cpu_ticks():
    """The machine's CPU time since its start: all of it, the idle part, and the part that its host took."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    _user, _nice, _system, idle, iowait, _irq, _softirq, steal = ticks
    return sum(ticks), idle + iowait, steal


class Stopwatch:
    """Measures a step's duration, and the load of the whole machine meanwhile, which explains missed time limits."""

    def __init__(self):
        self.began, self.ticks = time.time(), cpu_ticks()

    def seconds(self):
        return int(time.time() - self.began)

    def load(self):
        total, idle, steal = (now - before for now, before in zip(cpu_ticks(), self.ticks))
        return f" (CPU {idle / total:.0%} idle, {steal / total:.0%} steal)" if total else ""


class Report:
    """Durations and results of the steps and of the Rust tests."""

    def __init__(self):
        self.lines = []
        self.tests = []
        self.failed = []
        self.outputs_of_failed = {}
        self.watch = Stopwatch()

    def add(self, name, seconds, passed, note=""):
        self.lines.append((name, seconds, ("passed" if passed else "FAILED") + note))
        if not passed:
            self.failed.append(name)

    def skip(self, name, seconds, reason):
        self.lines.append((name, seconds, f"SKIPPED: {reason}"))

    def text(self):
        slow = sorted((test for test in self.tests if test.seconds >= SLOW), key=lambda test: -test.seconds)
        lines = ["", f"Rust tests of at least {SLOW} s:"] if slow else []
        lines += [f"  {test.seconds:4.0f} s  {test.program} {test.name}" for test in slow]
        lines += ["", "All Rust tests, added up by program:"] if self.tests else []
        for program in sorted({test.program for test in self.tests}):
            seconds = [test.seconds for test in self.tests if test.program == program]
            lines.append(f"  {sum(seconds):4.0f} s  {program}: {len(seconds)} tests")
        for name, output in self.outputs_of_failed.items():
            lines += ["", f"The output of '{name}' ended with:"]
            lines += [f"    {line}" for line in output.splitlines()[-LAST_LINES:]]
        lines += ["", "Steps:"]
        lines += [f"  {seconds // 60:3}:{seconds % 60:02}  {name}: {result}" for name, seconds, result in self.lines]
        totals = {f"the steps after the build{self.watch.load()}": self.watch.seconds(), "in all": int(time.time()) - STARTED}
        lines += [f"  {seconds // 60:3}:{seconds % 60:02}  {name}" for name, seconds in totals.items()]
        lines += [f"SKIPPED: {test.program} {test.name}: {test.skipped}" for test in self.tests if test.skipped]
        lines += [f"{test.fault}: {test.program} {test.name}" for test in self.tests if test.fault]
        return "\n".join(lines)


def program_hash(untested):
    """A hash of nsn-node, or of its sources without those in `untested`."""
    if not untested or "NSN_TEST_PROGRAM" in os.environ:
        return file_hash(NODE)
    return tree_hash([*SOURCES.split(), *(f":!{path}" for path in untested.split())])


def kill_leftovers(mark):
    """Kills the processes of an ended step, which would slow down later ones, and returns their names. They are
    recognised by NSN_STEP=`mark` in their environment, since browsers leave the step's process group."""
    names = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"NSN_STEP={mark}".encode() in (process / "environ").read_bytes().split(b"\0"):
                names.append((process / "comm").read_text().strip())
                os.kill(int(process.name), signal.SIGKILL)
    return names


def skip_reason(output):
    found = SKIPPED.search(output)
    return found[1] if found else ""


def missing_rights(step):
    """The names of the rights that a step needs and this process lacks, as one text."""
    return " and ".join(right.name for right in step.rights if right.is_missing())


def run_step(step, report, again):
    """Runs a step, and prints its output when it has ended."""
    if missing := missing_rights(step):
        if os.environ.get("NSN_REQUIRE_NATLAB"):
            report.add(step.name, 0, False, f", not run: it needs {missing}")
        else:
            report.skip(step.name, 0, f"it needs {missing}")
        return
    files = tree_hash([*step.inputs.split(), "scripts/lib.sh", "scripts/ports.py"])
    inputs = Inputs(step.command, files, step.program and program_hash(step.untested))
    if not again and inputs.have_passed():
        report.add(step.name, 0, True, " before, unchanged")
        return
    say(f"{step.name}: {step.command}")
    LOGS.mkdir(exist_ok=True)
    log = LOGS / f"{step.name.replace(' ', '-')}.log"
    mark = f"{os.getpid()} {step.name}"
    command = ["env", f"NSN_STEP={mark}", "bash", "-c", step.command]
    with BUILDING if step.builds else nullcontext(), open(log, "wb") as output:
        watch = Stopwatch()
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    if left := kill_leftovers(mark):
        say(f"{step.name}: killed processes that it left running: {', '.join(left)}")
    passed = done.returncode == 0
    printed = log.read_text(errors="replace")
    if passed and (reason := skip_reason(printed)):
        say(f"{step.name} was skipped: {reason}")
        report.skip(step.name, watch.seconds(), reason)
        return

    text = "".join(f"    {line}" for line in printed.splitlines(True))
    say(f"{step.name} {'has passed' if passed else 'has FAILED'}; its output:\n{text}")
    if passed:
        inputs.pass_now()
    else:
        report.outputs_of_failed[step.name] = printed
    report.add(step.name, watch.seconds(), passed, watch.load() + ("" if passed else f", see {log}"))


def test_programs():
    """What the results of each program with Rust tests depend on, by its id. Writes the files of `LISTED`."""
    commands = [
        "cargo nextest list --workspace --locked --list-type binaries-only --message-format json",
        "cargo metadata --locked --format-version 1 --filter-platform host-tuple",
    ]
    for file, command in zip(LISTED.values(), commands):
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(subprocess.run(command.split(), stdout=subprocess.PIPE, check=True).stdout)
    listed = json.loads(LISTED["binaries-metadata"].read_text())
    settings = tree_hash([".config/nextest.toml"])

    def inputs(program):
        files = [program["binary-path"]]
        if program["kind"] == "test":
            # Integration tests run the programs of their package.
            others = listed["rust-build-meta"]["non-test-binaries"].get(program["package-id"], [])
            files += [TARGET / other["path"] for other in others]
        package = program["binary-id"].split("::")[0]
        files += [NODE] if package == "nsn-e2e" else []
        return [settings, package in DATA and tree_hash(DATA[package]), *map(file_hash, files)]

    with ThreadPoolExecutor() as pool:
        return dict(zip(listed["rust-binaries"], pool.map(inputs, listed["rust-binaries"].values())))


def read_junit(file):
    """The tests in a report of nextest."""
    suites = ET.parse(file).getroot() if file.exists() else []
    for suite in suites:
        for test in suite.iter("testcase"):
            tags = {child.tag for child in test}
            is_flaky, has_failed = tags & {"flakyFailure", "flakyError"}, tags & {"failure", "error"}
            fault = "FLAKY" if is_flaky else "FAILED" if has_failed else ""
            skipped = skip_reason(test.findtext("system-err", ""))
            yield Test(suite.get("name"), test.get("name"), float(test.get("time")), fault, skipped)


def read_durations():
    return json.loads(DURATIONS.read_text()) if DURATIONS.exists() else {}


def record_durations(tests):
    durations = read_durations()
    for test in tests:
        durations.setdefault(test.program, {})[test.name] = 0 if test.fault else test.seconds
    DURATIONS.write_text(json.dumps(durations))


def slowest_tests(programs):
    """Names of the tests that `--changed` has no time for. Tests that are new or have failed count as quick."""
    durations = read_durations()
    tests = sorted((seconds, name) for program in programs for name, seconds in durations.get(program, {}).items())
    ends = accumulate(seconds for seconds, _ in tests)
    return [name for end, (_, name) in zip(ends, tests) if end > QUICK_SECONDS * os.cpu_count()]


def run_tests(suite, programs, report, again):
    """Runs the Rust tests of a suite, in those of its programs that have changed."""
    watch = Stopwatch()
    name = suite.name
    profile = suite.profile
    programs = {id: parts for id, parts in programs.items() if id.startswith("nsn-e2e") == suite.has_nodes}
    profiles = {profile, INCLUDED_IN.get(profile, profile)}
    changed = {
        program: Inputs(profile, suite.tests, *parts)
        for program, parts in programs.items()
        if again or not any(Inputs(each, suite.tests, *parts).have_passed() for each in profiles)
    }
    note = f", {len(programs) - len(changed)} of {len(programs)} programs before, unchanged"
    if not changed:
        report.add(name, 0, True, note)
        return
    say(f"{name}: running the tests of {', '.join(sorted(changed))}")
    junit = Path("target/nextest", profile, "junit.xml")
    junit.unlink(missing_ok=True)
    selected = " | ".join(f"binary_id(={program})" for program in changed)
    selected = f"({selected}) & ({suite.tests})"
    command = [*shlex.split(NEXTEST), "--no-tests=pass", f"--profile={profile}"]
    if profile == "changed" and (slowest := slowest_tests(changed)):
        selected = f"({selected}) - test(/^({'|'.join(slowest)})$/)"
    command += ["-E", selected]
    command += ["--run-ignored=all"] if suite.has_ignored else []
    # Networks of several nodes take two threads each. Two more let short tests run beside them.
    command += [f"--test-threads={TESTS_PER_CORE * os.cpu_count() + 2 * suite.has_nodes}"]
    status = subprocess.run(command, stdin=subprocess.DEVNULL).returncode
    report.add(name, watch.seconds(), status == 0, watch.load() + (note if len(changed) < len(programs) else ""))
    tests = list(read_junit(junit))
    report.tests += tests
    record_durations(tests)
    failed = {test.program for test in tests if test.fault}
    skipped = {test.program for test in tests if test.skipped}
    if status == 0 or status == TESTS_FAILED and failed:
        for program in changed.keys() - failed - skipped:
            changed[program].pass_now()


def lengths(hours):
    """How long the three endurance tests of the release test run: the soak test in hours, the live delay in seconds
    at each of its two places, and the rent in audit windows. Only the soak test grows beyond an hour. The minimums give
    enough samples."""
    hours = max(hours, 0.1)
    share = min(hours, 1)
    lines = "--quick" if share < 1 else ""
    return {"hours": hours, "delay": round(900 * share), "windows": max(72, round(288 * share)), "lines": lines}


def parse_arguments():
    parser = argparse.ArgumentParser(prog="scripts/test.sh")
    level = parser.add_mutually_exclusive_group()
    level.add_argument("--changed", action="store_true")
    level.add_argument("--full", action="store_true")
    level.add_argument("--long", type=float, metavar="HOURS", nargs="?", const=1)
    parser.add_argument("--fast", action="store_true")
    parser.add_argument("--only", action="append", metavar="STEP")
    return parser.parse_args()


def choose(args):
    """The part of a level that the arguments select."""
    level = LONG if args.long is not None else FULL if args.full else CHANGED if args.changed else DEFAULT
    if not args.only:
        return replace(level, steps=[step for step in level.steps if step.fast or not args.fast])

    # A step of the full level can be named without `--full`.
    if level is DEFAULT and not set(args.only) <= set(level.names()):
        suites = [suite for suite in DEFAULT.suites if suite not in FULL.suites] + FULL.suites
        steps = [step for step in DEFAULT.steps if step not in FULL.steps] + FULL.steps
        level = replace(FULL, suites=suites, steps=steps)
    for name in args.only:
        if name not in level.names():
            sys.exit(f"error: there is no step {name!r}\nThe steps: {', '.join(map(repr, level.names()))}")

    suites = [suite for suite in level.suites if suite.name in args.only]
    steps = [step for step in level.steps if step.name in args.only]
    return replace(level, suites=suites, steps=steps)


def run_or_exit(*command, **options):
    if status := subprocess.run(command, **options).returncode:
        sys.exit(status)


def prepare(level, is_quick):
    """Installs and compiles what the steps need, so that neither happens beside running tests."""
    parts = [level, *level.suites, *(step for step in level.steps if not missing_rights(step))]
    run_or_exit("scripts/setup.sh", *{option for part in parts for option in part.needs.split()})
    if not is_quick:
        run_or_exit("scripts/check.sh")

    say("building node and tests (the first time takes long: see docs/design/testing.md#durations)")
    run_or_exit("cargo", "build", "--workspace", "--locked", "--timings", level.targets)
    if not is_quick:
        # Compiles the runtime into the user's cache. Otherwise the first nodes would all do that at the same time.
        run_or_exit(NODE, "export-chain-spec", "--chain=dev", "--raw", stdout=subprocess.DEVNULL)


def run_level(level, programs, report, again):
    """Runs the Rust tests, then several steps at a time, then all that needs the machine to itself."""
    with ThreadPoolExecutor(1) as background:
        early = [background.submit(run_step, step, report, again) for step in level.steps if step.early]
        for suite in level.suites:
            if not suite.alone:
                run_tests(suite, programs, report, again)
        with ThreadPoolExecutor(PARALLEL) as pool:
            later = [pool.submit(run_step, step, report, again) for step in level.steps if not step.alone and not step.early]
    for result in early + later:
        result.result()

    for suite in level.suites:
        if suite.alone:
            run_tests(suite, programs, report, again)
    for step in level.steps:
        if step.alone:
            run_step(step, report, again)


def main():
    args = parse_arguments()
    level = choose(args)
    is_long = args.long is not None
    if is_long:
        if not args.only and NETWORKS.is_missing():
            sys.exit(f"error: the release test needs {NETWORKS.name}\nIt runs the NAT lab and installs the package.")
        # No test may be skipped.
        os.environ.update(NSN_REQUIRE_NATLAB="1", NSN_REQUIRE_WEB="1")

    os.chdir(Path(__file__).resolve().parent.parent)
    prepare(level, args.changed)
    report = Report()
    report.add("setup, checks and build", int(time.time()) - STARTED, True)

    programs = test_programs()
    # Each change for which the NAT lab runs gets one row of its matrix.
    nat = NATS[int(program_hash(CHAIN), 16) % len(NATS)]
    for step in level.steps:
        step.command = step.command.format(nat=nat, ignored=f"{NEXTEST} --run-ignored=all", **lengths(args.long or 0))
    run_level(level, programs, report, again=is_long or bool(args.only))

    print(report.text(), file=sys.stderr)
    if report.failed:
        mode = [f"--long {args.long:g}"] if is_long else ["--changed"] if args.changed else []
        options = " ".join(mode + [f"--only {shlex.quote(name)}" for name in report.failed])
        sys.exit(f"error: these steps failed: {', '.join(report.failed)}\nThese options repeat them: {options}")


if __name__ == "__main__":
    main()
