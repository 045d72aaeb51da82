#!/usr/bin/env python3
"""Checks that each test belongs to a level of `scripts/test.sh`, and each benchmark to a group of `scripts/bench.sh`.

It compares names, and runs nothing. Rust tests need no check: the release test has all that no step of its own takes.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).with_name("lab")))

import levels  # noqa: E402
from main import GROUPS, ON_REQUEST  # noqa: E402

BENCH = Path("scripts/bench.sh").read_text()
COMMANDS = "\n".join(step.command for level in (levels.DEFAULT, levels.FULL, levels.LONG) for step in level.steps)


def files(*patterns: str) -> list[Path]:
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns]
    paths = map(Path, subprocess.check_output(listing, text=True).splitlines())
    return [path for path in paths if path.exists()]


def calls(script: str, text: str = COMMANDS) -> list[list[str]]:
    """The arguments before the first option, for each call of a script."""
    return [words.split() for words in re.findall(rf"scripts/{script}((?: [a-z][\w.-]*)*)", text)]


def arguments(script: str, text: str = COMMANDS) -> tuple[str, ...]:
    return tuple(word for call in calls(script, text) for word in call)


def lab_cases() -> Iterator[str]:
    for group, cases in GROUPS.items():
        script = f"lab.sh {group}"
        named = (*arguments(script), *re.findall(rf"\b{group}\.(\w+)", BENCH))
        has_default = [] in calls(script)
        for case in cases:
            if not case.startswith(named) and (case.startswith(ON_REQUEST[group]) or not has_default):
                yield f"scripts/{script} {case}"


def modes() -> Iterator[str]:
    """The tests that a script runs by their names."""
    offered = {"zombienet.sh": [path.stem for path in files("zombienet/*.zndsl")]}
    for script in ("web.sh", "clients.sh"):
        offered[script] = re.findall(rf"^#   scripts/{script} ([a-z-]+)", Path("scripts", script).read_text(), re.M)

    for script, names in offered.items():
        used = arguments(script, COMMANDS + BENCH)
        yield from (f"scripts/{script} {it}" for it in names if it not in used and f"{script} {it}" not in COMMANDS)


def expand(pattern: str) -> list[str]:
    """The paths that a shell makes of one with braces."""
    found = re.fullmatch(r"(.*)\{(.*)\}(.*)", pattern)
    return [found[1] + it + found[3] for it in found[2].split(",")] if found else [pattern]


def javascript_tests() -> Iterator[str]:
    """The files with tests that no script names, and no other file imports."""
    sources = {path: path.read_text() for path in files("relay/web/test/*.js", "node/js/test/*.js")}
    imported = {
        (path.parent / name).resolve() for path, text in sources.items() for name in re.findall(r"'(\S+\.js)'", text)
    }

    runners = "".join(path.read_text() for path in files("scripts/*.sh", "*/package.json"))
    named = [it for pattern in re.findall(r"\btest/\S+\.js", runners) for it in expand(pattern)]
    named += [f"test/live/{mode}.js" for mode in arguments("live.sh")]
    for path, text in sources.items():
        is_named = any(fnmatch(str(path), f"*/{it}") for it in named)
        if "'node:test'" in text and not is_named and path.resolve() not in imported:
            yield str(path)


def rust_benchmarks() -> Iterator[str]:
    prefixes = {target: names.split(",") for target, names in re.findall(r"[\w-]+:(\w+):([\w.,]+)", BENCH)}
    for path in files(":(glob)**/benches/*.rs", ":(glob)**/benches/*/main.rs"):
        target = path.parent.name if path.name == "main.rs" else path.stem
        if target not in prefixes:
            yield str(path)
            continue

        names = re.findall(r'"([a-z]+\.[\w.]+)"', path.read_text())
        yield from (f"{path}: {it}" for it in names if not it.startswith(tuple(prefixes[target])))


def main() -> int:
    orphans = [*lab_cases(), *modes(), *javascript_tests(), *rust_benchmarks()]
    for orphan in orphans:
        print(f"nothing runs {orphan}: add it to scripts/levels.py or scripts/bench.sh", file=sys.stderr)
    return int(bool(orphans))


if __name__ == "__main__":
    sys.exit(main())
