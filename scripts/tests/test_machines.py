"""What the scripts do on other machines: with another system, compiler or Cargo, and without rights."""

import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TESTED = re.search(r"^rust_version=(.*)", (ROOT / "scripts/setup/rust.sh").read_text(), re.M)[1]
NEWER = "1.999.0"

# A compiler whose version is the name of its toolchain, and that links everything.
RUSTC = f"""
case "$1" in
    --version | -vV) echo "rustc ${{RUSTUP_TOOLCHAIN:-{NEWER}}}" ;;
    --print) echo "$HOME/sysroot" ;;
esac"""
RUSTUP = 'echo "$@" >>"$HOME/calls"; mkdir -p "$HOME/.rustup/toolchains/$3"'
OFFLINE_RUSTUP = 'echo "$@" >>"$HOME/calls"; exit 1'
SET_UP_RUST = ". scripts/lib.sh; . scripts/setup/commands.sh; . scripts/setup/rust.sh; nsn_env; rust"

# Prints the results of the default steps that need a right.
RUN_STEPS = """
import levels, steps
report = steps.Report()
for step in levels.DEFAULT.steps:
    if step.name in ("a lost founder", "an upload worker", "a NAT"):
        step.command = "false"
        step.program = False
        steps.run_step(step, report, True)
print(*(result for _, _, result in report.lines), sep="\\n")
"""

# Prints the summary of a step that fails after 99 lines of output.
FAIL_STEP = """
import levels, steps
report = steps.Report()
steps.run_step(levels.Step("a fault", "seq 99; false", program=False), report, True)
print(report.text())
"""


class Machine(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.install(rustc=RUSTC, cargo="")

    def install(self, **programs):
        for name, script in programs.items():
            (self.home / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.home / name).chmod(0o755)

    def shell(self, script, **variables):
        environment = {"HOME": self.home, "PATH": f"{self.home}:{os.defpath}", **variables}
        return subprocess.run(["bash", "-euc", script], cwd=ROOT, env=environment, capture_output=True, text=True)

    def compiler_after_setup(self, **variables):
        done = self.shell(f"({SET_UP_RUST}); . scripts/lib.sh; nsn_env; rustc --version", **variables)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.split()[-1]

    def test_tested_compiler_replaces_a_newer_one(self):
        self.install(rustup=RUSTUP)
        self.assertEqual(self.compiler_after_setup(), TESTED)

    def test_newer_compiler_stays_after_one_failed_download(self):
        self.install(rustup=OFFLINE_RUSTUP)
        self.assertEqual([self.compiler_after_setup(), self.compiler_after_setup()], [NEWER, NEWER])
        self.assertEqual(len((self.home / "calls").read_text().splitlines()), 1)

    def test_compiler_that_the_user_selects_stays(self):
        self.install(rustup=RUSTUP)
        self.assertEqual(self.compiler_after_setup(RUSTUP_TOOLCHAIN="1.998.0"), "1.998.0")
        self.assertFalse((self.home / "calls").exists())

    def test_wasm_libraries_are_found_in_any_folder_of_cargo(self):
        folder = '"$CARGO_TARGET_DIR/wasm32v1-none/release/build/$name/1/out"'
        each = f"mkdir -p {folder}; touch {folder}/lib$name-1.rlib"
        self.install(cargo=f"for name in core alloc compiler_builtins; do {each}; done")

        self.shell("scripts/setup.sh --wasm-libs ~/libraries")
        self.assertEqual(len(list(self.home.glob("libraries/*.rlib"))), 3)

    def test_other_system_gets_one_sentence(self):
        self.install(uname="echo Darwin")
        for script in ("run", "test", "setup"):
            done = self.shell(f"scripts/{script}.sh --help")
            self.assertEqual(done.returncode, 1)
            self.assertRegex(done.stderr, r"\Aerror: nsn-node needs Linux.*Darwin.*\n\Z")

    def python_beside_steps(self, code, **variables):
        command = f'PYTHONPATH=scripts CARGO_TARGET_DIR=~ NSN_NODE= NSN_STARTED=0 "{sys.executable}" -Bc "$CODE"'
        return self.shell(command, CODE=code, **variables).stdout

    def test_summary_has_the_last_lines_of_a_failed_step(self):
        self.assertRegex(self.python_beside_steps(FAIL_STEP), r"'a fault' ended with:\n    88\n(.*\n){10}    99\n")

    def test_step_without_its_right_is_skipped_except_in_ci(self):
        self.install(unshare="exit 1", bwrap="exit 1")

        self.assertRegex(self.python_beside_steps(RUN_STEPS), r"\A(SKIPPED: it needs .*\n){3}\Z")
        strict = self.python_beside_steps(RUN_STEPS, NSN_REQUIRE_NATLAB="1")
        self.assertRegex(strict, r"\A(FAILED, not run: it needs .*\n){3}\Z")

    def test_examples_without_namespaces_are_skipped_except_in_ci(self):
        self.install(unshare="exit 1")
        command = f'NSN_NODE= "{sys.executable}" -B scripts/documents.py dapps-guide'

        done = self.shell(command)
        self.assertEqual((done.returncode, done.stdout[:8]), (0, "SKIPPED:"))
        self.assertEqual(self.shell(command, NSN_REQUIRE_NATLAB="1").returncode, 1)
