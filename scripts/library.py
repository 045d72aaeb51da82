#!/usr/bin/env python3
"""Checks that the example chain resolves outside the workspace, with and without video, as its two guides show.

  scripts/library.py            runs each page's console blocks in a temporary folder; exit status 1 after a fault
  scripts/library.py --build    also builds the chain without video there, and tests three of its nodes (15 minutes)

A copy must have each SDK crate once, and the versions of the root's Cargo.toml and Cargo.lock. Its git source is
the last commit of this repository, so commit a change of dependencies first.
"""

import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import overlay_host
from transcripts import line_pattern, transcripts

ROOT = Path(__file__).resolve().parent.parent
OVERLAY_PAGE = Path("docs/library.md")
VIDEO_PAGE = Path("docs/video-library.md")
MANIFEST = Path("node/example/standalone.toml")
# The folder that the page's commands create.
COPY = "my-chain"

SDK_CRATE = re.compile(r"(frame|pallet|sc|sp|substrate)-")
# What the manifest has in place of a path into the workspace.
GIT_SOURCE = {"git": "NSN_URL", "rev": "NSN_COMMIT"}


def read_toml(file: Path) -> dict[str, Any]:
    return tomllib.loads(file.read_text())


def outside_workspace(entry: object) -> object:
    """An entry of the root manifest as another workspace must write it."""
    if not isinstance(entry, dict) or "path" not in entry:
        return entry
    return GIT_SOURCE | {key: value for key, value in entry.items() if key != "path"}


def shared_entries(manifest: Path) -> dict[str, object]:
    """The entries in which the two manifests must agree."""
    tables = read_toml(manifest)
    workspace = tables["workspace"]
    toolchain = {key: workspace["package"][key] for key in ("edition", "rust-version")}
    return {**toolchain, **workspace["dependencies"], **tables["patch"]["crates-io"]}


def manifest_faults() -> Iterator[str]:
    root = shared_entries(ROOT / "Cargo.toml")
    for name, entry in shared_entries(ROOT / MANIFEST).items():
        expected = outside_workspace(root.get(name))
        if entry != expected:
            yield f"{MANIFEST}: {name} is {entry}, but Cargo.toml asks for {expected}"

    rust = f"Rust {root['rust-version']}"
    if rust not in (ROOT / OVERLAY_PAGE).read_text():
        yield f"{OVERLAY_PAGE}: the page does not name {rust}"


def page_faults(page: Path, folder: Path) -> Iterator[str]:
    """Runs the page's commands in one shell. They must print each line that it shows, where "…" is any text."""
    examples = [example for block in transcripts((ROOT / page).read_text()) for example in block]
    commands = [example.command for example in examples]
    shown = [line for example in examples for line in example.shown.splitlines()]

    script = "\n".join(['. "$NSN/scripts/lib.sh"', "nsn_env", *commands])
    environment = os.environ | {"NSN": str(ROOT), "CARGO_TERM_COLOR": "never", "CARGO_TERM_UNICODE": "true"}
    result = subprocess.run(["bash", "-ec", script], cwd=folder, env=environment, capture_output=True, text=True)
    printed = result.stdout + result.stderr
    if result.returncode != 0:
        yield f"{page}: a command failed:\n{printed}"
        return

    for line in shown:
        if not re.search(line_pattern(line), printed):
            yield f"{page}: no command printed: {line}"


def registry_crates(lock: Path) -> set[str]:
    """The name and version of each crate that comes from a registry."""
    return {f"{crate['name']} {crate['version']}" for crate in read_toml(lock)["package"] if "checksum" in crate}


def lock_faults(lock: Path) -> Iterator[str]:
    counts = Counter(crate["name"] for crate in read_toml(lock)["package"])
    for name, count in counts.items():
        if SDK_CRATE.match(name) and count > 1:
            yield f"the copy has {count} versions of {name}"

    for crate in sorted(registry_crates(lock) - registry_crates(ROOT / "Cargo.lock")):
        yield f"the copy uses {crate}, which is not in Cargo.lock"


def video_crates(lock: Path) -> Iterator[str]:
    folders = [*ROOT.glob("relay/**/Cargo.toml"), *ROOT.glob("pallets/[ac]*/**/Cargo.toml")]
    names = {read_toml(manifest)["package"]["name"] for manifest in folders}
    for crate in read_toml(lock)["package"]:
        if crate["name"] in names:
            yield f"the copy without video has the crate {crate['name']}"


def copy_faults(page: Path, should_build: bool) -> list[str]:
    with tempfile.TemporaryDirectory(prefix="nsn-library.") as name:
        copy = Path(name, COPY)
        faults = list(page_faults(page, Path(name))) or list(lock_faults(copy / "Cargo.lock"))
        if page == OVERLAY_PAGE and not faults:
            faults = list(video_crates(copy / "Cargo.lock"))
            if should_build:
                overlay_host.test(overlay_host.build(copy), Path(name))
        return faults


def main() -> int:
    if sys.argv[1:] not in ([], ["--build"]):
        sys.exit(__doc__)
    faults = [*manifest_faults(), *copy_faults(VIDEO_PAGE, False), *copy_faults(OVERLAY_PAGE, bool(sys.argv[1:]))]

    print("\n".join(faults) or "the example resolves outside the workspace, with the locked versions")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
