#!/usr/bin/env python3
"""Runs the steps of `scripts/test.sh`, which sets the environment and describes the options.

A step whose inputs are the same as when it last passed is not repeated. The inputs are files of the
checkout, the program nsn-node or its sources, and variables such as NSN_FUZZ_CASES. For the Rust tests this is decided
for each test program. What passed is remembered in the folder `passed` of the build cache.

At the end, the durations of the slowest tests, of each test program and of all steps are printed, and the
tests that failed or were flaky. All tests are in `target/nextest/*/junit.xml` of the checkout.
"""

import argparse
import hashlib
import json
import os
import shlex
import signal
import subprocess
import sys
import threading
import time
import xml.etree.ElementTree as ET
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import cache
from itertools import accumulate
from pathlib import Path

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
# Seconds of tests that `--changed` gives each core.
QUICK_SECONDS = 35
# Exit status of nextest if it has run all tests, and some have failed.
TESTS_FAILED = 100
# Kinds of NATs, which are rows of the lab's matrix.
NATS = ("open", "full_cone", "port_restricted", "symmetric", "double", "udp_blocked", "ipv6", "dual_stack", "ds_lite")

# Sources of nsn-node, and two parts of them that some steps do not test.
SOURCES = "Cargo.toml Cargo.lock .cargo node :!node/tests :!node/js :!node/example p2p relay pallets runtime"
CHAIN = "pallets runtime"
OVERLAY = "p2p/src p2p/gate p2p/gossip p2p/kad p2p/mapping p2p/nat p2p/turn p2p/testnet"

# Files that Rust tests read while they run, by package. Those of `include_str!` are in the program.
DATA = {
    "nsn-client": ["scripts/media"],
    "nsn-http": ["scripts/media"],
    "nsn-kad": ["node/tests/released"],
    "nsn-service": ["docs/settings.md", "docs/settings-expert.md", "docs/json-rpc.md", "node/js"],
    "nsn-relay": ["relay/corpus"],
    "nsn-e2e": ["node/js", "node/tests/released", "relay/web/package.json", "relay/web/src"],
}


@dataclass
class Step:
    """A command. It runs if one of `inputs` has changed, or the program unless `program` is false."""

    name: str
    command: str
    inputs: str = ""
    program: bool = True
    # Sources of the program that it does not test. A change of these alone does not make it run.
    untested: str = ""
    # Whether `--fast` runs it.
    fast: bool = False
    # Whether it needs root.
    root: bool = False
    # Whether it may compile, which only one step does at a time.
    builds: bool = False
    # Whether it measures speed or must keep real time, so that nothing runs beside it.
    alone: bool = False
    # Whether it begins beside the Rust tests, which leave a third of the CPU time unused.
    early: bool = False


# Slow Rust tests that are steps of their own, since they depend on far fewer files than their programs do.
FUZZING = "(package(nsn-relay) & test(/^tests::fuzz::/))"
SIMULATION = "(package(nsn-testnet) & test(/^(sim|simulated)::/))"

# The steps of each run after the Rust tests. The longest ones come first, so that all end at about the same time.
STEPS = [
    Step(
        "upgrade of released chains",
        "scripts/runtime.sh --rehearse",
        "runtime pallets Cargo.lock node/tests/released scripts/runtime.sh scripts/rehearse.py",
        program=False,
        builds=True,
        early=True,
    ),
    Step(
        "NAT lab",
        "scripts/natlab.sh matrix --must best {nat} && scripts/natlab.sh matrix --must arrive --no-stun {nat}.{nat} &&"
        " scripts/natlab.sh matrix --must arrive --turn symmetric.symmetric &&"
        " scripts/natlab.sh times --must arrive --brief --kinds full_cone && scripts/natlab.sh doctor",
        "scripts/natlab scripts/natlab.sh",
        untested=CHAIN,
    ),
    # Its node has no peers, and its films are not registered.
    Step("browsers", "scripts/web.sh", "relay/web scripts/web.sh scripts/media docs/https.md", untested=f"{CHAIN} {OVERLAY}", fast=True),
    Step(
        "package",
        "scripts/package/test.sh $NSN_NODE",
        "scripts/package scripts/release.sh scripts/monitoring docs/install.md docs/live.md docs/backup.md docs/containers.md",
        root=True,
    ),
    Step("alerts and dashboards", "scripts/monitoring/test.sh", "scripts/monitoring docs/monitoring.md"),
    Step(
        "clients of dApps",
        "scripts/clients.sh",
        "node/js docs/examples docs/dapps.md scripts/clients.sh scripts/documents.py",
        fast=True,
    ),
    Step("publishing from dApps", "scripts/web.sh publish", "relay/web scripts/web.sh scripts/media node/js/test/network.js"),
    Step("live streams", "scripts/live.sh", "relay/web scripts/live.sh scripts/media", alone=True),
    Step("shows", "scripts/live.sh shows", "relay/web scripts/live.sh docs/live.md"),
    Step("nodes at home", "scripts/natlab.sh home", "scripts/natlab scripts/natlab.sh", untested=CHAIN),
    Step("uplink", "scripts/natlab.sh uplink", "scripts/natlab scripts/natlab.sh", untested=CHAIN),
    Step(
        "lines",
        "NSN_LINE=$CARGO_TARGET_DIR/debug/nsn-line scripts/lines.sh short --quick --check",
        "scripts/lines scripts/lines.sh",
        untested=CHAIN,
        alone=True,
    ),
    Step(
        "redirects",
        "NSN_LINE=$CARGO_TARGET_DIR/debug/nsn-line scripts/lines.sh link.rules --check",
        "scripts/lines scripts/lines.sh",
    ),
    Step("documents", "scripts/documents.py", "README.md docs scripts/documents.py scripts/run.sh scripts/media", fast=True),
    Step("zombienet", "scripts/zombienet.sh main-job", "zombienet scripts/zombienet.sh scripts/media"),
    Step(
        "npm packages",
        "scripts/typescript.sh",
        "relay/web node/js scripts/typescript.sh scripts/media",
        program=False,
        fast=True,
    ),
    Step(
        "fuzzing",
        f"{{ignored}} -E '{FUZZING}'",
        "relay/live relay/media relay/shard relay/corpus relay/src/tests/fuzz.rs p2p/base Cargo.lock",
        program=False,
        fast=True,
    ),
    Step(
        "simulation of the directory",
        f"{{ignored}} -E '{SIMULATION}'",
        "p2p/kad p2p/base p2p/testnet/src p2p/testnet/tests/overlay/simulated.rs Cargo.lock",
        program=False,
        fast=True,
        alone=True,
    ),
    Step("examples in Rust comments", "nice -n 19 cargo test --workspace --doc --locked", "node/service", program=False, builds=True),
    Step("linters", "scripts/lint.sh", ". :!*.rs :!*.md", program=False),
    Step("alert rules", "scripts/monitoring/test.sh --rules", "scripts/monitoring", program=False),
    Step("self-test of the NAT lab", "scripts/natlab.sh selftest", "scripts/natlab scripts/natlab.sh", program=False),
]

# End-to-end tests that are parts of their own in the release test.
VERSIONS, PLAYERS, LOSSES = "test(/^versions::|released_programs_follow/)", "test(/^players::/)", "test(film_outlives_half_of)"
UPGRADE, RENT = "test(/^storage::upgrade::/)", "test(twelve_nodes_are_paid)"
LONG_CHAINS = "test(/^long_chain::/)"

# The release test: these steps instead of those above with the same name, and more.
LONG = [
    Step("build of released programs", "nice -n 19 scripts/released.sh", builds=True, early=True),
    Step("runtime for a release", "scripts/runtime.sh $CARGO_TARGET_DIR/nsn-runtime.wasm", builds=True, early=True),
    Step("benchmarks of the pallets", "nice -n 19 scripts/benchmark.sh --compile", builds=True, early=True),
    Step(
        "Rust documentation",
        "RUSTDOCFLAGS=-Drustdoc::broken_intra_doc_links nice -n 19 cargo doc --workspace --no-deps --lib --locked",
        builds=True,
        early=True,
    ),
    Step("licences and sources", "nice -n 19 scripts/deny.sh --offline", builds=True, early=True),
    Step("NAT lab with new addresses", "scripts/natlab.sh times --must arrive"),
    Step("NAT lab", "scripts/natlab.sh matrix --must best && scripts/natlab.sh doctor"),
    Step("nodes at home", "scripts/natlab.sh home --long"),
    Step("NAT lab without STUN", "scripts/natlab.sh matrix --must arrive --no-stun"),
    Step("zombienet", "scripts/zombienet.sh main-job audits relays"),
    Step("example chain", "scripts/zombienet.sh example", builds=True),
    Step("reputation of relays", "scripts/zombienet.sh reputation"),
    Step("earlier versions", f"NSN_RELEASED=$(scripts/released.sh) {{ignored}} -E '{VERSIONS}' -j 1"),
    Step("publishing from dApps", "NSN_RELEASED=$(scripts/released.sh) scripts/web.sh publish"),
    Step("clients of dApps", "scripts/clients.sh --long", builds=True),
    Step("NAT lab with TURN", "scripts/natlab.sh matrix --must arrive --turn symmetric"),
    Step("kills with new seeds", "{ignored} -E 'test(killed_node_keeps)' --stress-count 10"),
    Step("package on Debian 13", "scripts/package/test.sh $NSN_NODE --debian-13", root=True),
    Step("browsers", "scripts/web.sh --long", alone=True),
    Step("live streams", "NSN_RELEASED=$(scripts/released.sh) scripts/live.sh --long", alone=True),
    Step("live delay and viewers", "scripts/live.sh viewers && scripts/live.sh delay {delay}", alone=True),
    Step("shared uplink", "scripts/natlab.sh share", alone=True),
    Step(
        "lines",
        "NSN_RELEASED=$(scripts/released.sh) NSN_LINE=$CARGO_TARGET_DIR/debug/nsn-line scripts/lines.sh --check {lines}",
        alone=True,
    ),
    Step("players", f"{{ignored}} -E '{PLAYERS}' -j 1", alone=True),
    Step("long chains", f"{{ignored}} -E '{LONG_CHAINS}' -j 1", alone=True),
    Step("losses of storage nodes", f"{{ignored}} -E '{LOSSES}'", alone=True),
    Step("upgrade of storage nodes", f"NSN_RELEASED=$(scripts/released.sh) {{ignored}} -E '{UPGRADE}'", alone=True),
    Step("rent of storage nodes", f"NSN_WINDOWS={{windows}} {{ignored}} -E '{RENT}'", alone=True),
    Step("benchmarks", "scripts/bench.sh --check", alone=True),
    Step("soak test", "NSN_LOAD=$CARGO_TARGET_DIR/debug/nsn-load scripts/soak.sh --hours {hours}", alone=True),
]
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

    def add(self, name, seconds, passed, note=""):
        self.lines.append((name, seconds, ("passed" if passed else "FAILED") + note))
        if not passed:
            self.failed.append(name)

    def text(self):
        slow = sorted((test for test in self.tests if test.seconds >= SLOW), key=lambda test: -test.seconds)
        lines = ["", f"Rust tests of at least {SLOW} s:"] if slow else []
        lines += [f"  {test.seconds:4.0f} s  {test.program} {test.name}" for test in slow]
        lines += ["", "All Rust tests, added up by program:"] if self.tests else []
        for program in sorted({test.program for test in self.tests}):
            seconds = [test.seconds for test in self.tests if test.program == program]
            lines.append(f"  {sum(seconds):4.0f} s  {program}: {len(seconds)} tests")
        lines += ["", "Steps:"]
        lines += [f"  {seconds // 60:3}:{seconds % 60:02}  {name}: {result}" for name, seconds, result in self.lines]
        total = int(time.time()) - STARTED
        lines.append(f"  {total // 60:3}:{total % 60:02}  in all")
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


def run_step(step, report, again):
    """Runs a step, and prints its output when it has ended."""
    if step.root and os.geteuid() != 0:
        report.add(step.name, 0, not os.environ.get("NSN_REQUIRE_NATLAB"), ", not run: needs root")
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
    text = "".join(f"    {line}" for line in log.read_text(errors="replace").splitlines(True))
    say(f"{step.name} {'has passed' if passed else 'has FAILED'}; its output:\n{text}")
    if passed:
        inputs.pass_now()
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
            yield Test(suite.get("name"), test.get("name"), float(test.get("time")), fault)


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


def run_tests(name, profile, programs, report, again, is_long):
    """Runs the Rust tests of a profile, in those of the programs that have changed."""
    watch = Stopwatch()
    # The profile "changed" leaves tests out, so its success must not count for the others.
    changed = {
        program: Inputs(profile, *parts)
        for program, parts in programs.items()
        if again or not any(Inputs(each, *parts).have_passed() for each in (profile, "default"))
    }
    note = f", {len(programs) - len(changed)} of {len(programs)} programs before, unchanged"
    if not changed:
        report.add(name, 0, True, note)
        return
    say(f"running the tests of {', '.join(sorted(changed))}")
    junit = Path("target/nextest", profile, "junit.xml")
    junit.unlink(missing_ok=True)
    selected = " | ".join(f"binary_id(={program})" for program in changed)
    selected = f"({selected}) - {FUZZING} - {SIMULATION}"
    command = [*shlex.split(NEXTEST), "--no-tests=pass", f"--profile={profile}"]
    if is_long and profile == "e2e":
        selected = f"({selected}) - {VERSIONS} - {PLAYERS} - {LOSSES} - {UPGRADE} - {RENT} - {LONG_CHAINS}"
    if profile == "changed" and (slowest := slowest_tests(changed)):
        selected = f"({selected}) - test(/^({'|'.join(slowest)})$/)"
    command += ["-E", selected]
    command += ["--run-ignored=all"] if is_long else []
    # Networks of several nodes take two threads each. Two more let short tests run beside them.
    command += [f"--test-threads={TESTS_PER_CORE * os.cpu_count() + 2 * (profile == 'e2e')}"]
    status = subprocess.run(command, stdin=subprocess.DEVNULL).returncode
    report.add(name, watch.seconds(), status == 0, watch.load() + (note if len(changed) < len(programs) else ""))
    tests = list(read_junit(junit))
    report.tests += tests
    record_durations(tests)
    failed = {test.program for test in tests if test.fault}
    if not is_long and (status == 0 or status == TESTS_FAILED and failed):
        for program in changed.keys() - failed:
            changed[program].pass_now()


def lengths(hours):
    """How long the three endurance tests of the release test run: the soak test in hours, the live delay in seconds
    at each of its two places, and the rent in audit windows. Only the soak test grows beyond an hour. The minimums give
    enough samples."""
    hours = max(hours, 0.1)
    share = min(hours, 1)
    lines = "--quick" if share < 1 else ""
    return {"hours": hours, "delay": round(900 * share), "windows": max(72, round(288 * share)), "lines": lines}


def main():
    parser = argparse.ArgumentParser(prog="scripts/test.sh")
    parser.add_argument("--fast", action="store_true")
    parser.add_argument("--changed", action="store_true")
    parser.add_argument("--long", type=float, metavar="HOURS", nargs="?", const=1)
    parser.add_argument("--only", action="append", metavar="STEP")
    args = parser.parse_args()
    is_long = args.long is not None
    again = is_long or bool(args.only)
    os.chdir(Path(__file__).resolve().parent.parent)

    steps = [step for step in STEPS if not args.changed and (step.fast or not args.fast)]
    if is_long:
        steps = LONG + [step for step in STEPS if step.name not in {step.name for step in LONG}]
    profiles = {"Rust tests": "changed"} if args.changed else {"Rust tests": "default", "end-to-end tests": "e2e"}
    names = [*profiles, *(step.name for step in steps)]
    for name in args.only or []:
        if name not in names:
            sys.exit(f"error: there is no step {name!r}\nThe steps: {', '.join(map(repr, names))}")
    wanted = args.only or names

    report = Report()
    report.add("setup, checks and build", int(time.time()) - STARTED, True)
    programs = test_programs()
    steps = [step for step in steps if step.name in wanted]
    # Each change for which the NAT lab runs gets one row of its matrix.
    nat = NATS[int(program_hash(CHAIN), 16) % len(NATS)]
    for step in steps:
        step.command = step.command.format(nat=nat, ignored=f"{NEXTEST} --run-ignored=all", **lengths(args.long or 0))
    with ThreadPoolExecutor(1) as background:
        early = [background.submit(run_step, step, report, again) for step in steps if step.early]
        for name, profile in profiles.items():
            some = {id: parts for id, parts in programs.items() if id.startswith("nsn-e2e") == (profile == "e2e")}
            if name in wanted:
                run_tests(name, profile, some, report, again, is_long)
        with ThreadPoolExecutor(PARALLEL) as pool:
            later = [pool.submit(run_step, step, report, again) for step in steps if not step.alone and not step.early]
    for result in early + later:
        result.result()
    for step in steps:
        if step.alone:
            run_step(step, report, again)
    print(report.text(), file=sys.stderr)
    if report.failed:
        mode = [f"--long {args.long:g}"] if is_long else ["--changed"] if args.changed else []
        options = " ".join(mode + [f"--only {shlex.quote(name)}" for name in report.failed])
        sys.exit(f"error: these steps failed: {', '.join(report.failed)}\nThese options repeat them: {options}")


main()
