#!/usr/bin/env python3
"""Checks that crates depend on each other in the direction of LAYERS, and that the modules directly below
`src` of each crate import each other in one direction too. The overlay must reach nothing of video. Tests do not count.

  scripts/crates.py    prints each dependency that goes against the direction; exit status 1 if there is
                       one or an import cycle
"""

import graphlib
import os
import re
import sys
import tomllib
from collections import defaultdict
from pathlib import Path
from typing import Any

# Folders of the crates. A crate may use those of earlier lines, and for its tests all.
LAYERS = """
    pallets/reputation/runtime-api relay/media relay/overview relay/placement scripts/wasm-opt
    pallets/audits/runtime-api pallets/catalogue/runtime-api pallets/reputation
    pallets/audits pallets/validators
    pallets/catalogue
    node/metadata node/types p2p/base
    node/chain-view node/primitives p2p/gate p2p/gossip p2p/kad p2p/mapping p2p/turn
    p2p/nat
    p2p
    node/overlay relay/shard
    relay/pacing relay/store
    relay/live relay/upstream
    relay relay/site
    relay/upload
    relay/http relay/load
    node/service
    runtime node/example/runtime
    node/client node/example/node
    node
    node/tests p2p/testnet
    p2p/simulator
"""

# The overlay's library, and the beginnings of the folders that it must not reach.
OVERLAY = "node/overlay"
VIDEO = ("relay", "pallets/audits", "pallets/catalogue")


def manifests():
    """Manifests of the workspace's crates by their folders."""
    with open("Cargo.toml", "rb") as file:
        folders = tomllib.load(file)["workspace"]["members"]
    found = {}
    for folder in folders:
        with open(f"{folder}/Cargo.toml", "rb") as file:
            found[folder] = tomllib.load(file)
    return found


def against_the_direction(crates):
    """Pairs of a crate and one that it uses although it may not."""
    layers = {folder: number for number, line in enumerate(LAYERS.split("\n")) for folder in line.split()}
    folders = {manifest["package"]["name"]: folder for folder, manifest in crates.items()}
    for folder, manifest in crates.items():
        for used in map(folders.get, manifest.get("dependencies", {})):
            if used and layers[used] >= layers[folder]:
                yield folder, used


def reached_from(folder: str, crates: dict[str, Any]) -> set[str]:
    """The folders of a crate and of all crates of the workspace that are built for it."""
    manifest = crates[folder]
    names = {*manifest.get("dependencies", {}), *manifest.get("build-dependencies", {})}
    used = [other for other in crates if crates[other]["package"]["name"] in names]
    return {folder}.union(*(reached_from(other, crates) for other in used))


def imported_modules(source):
    """The first names of the paths after `crate::` in Rust source, without its comments and tests."""
    source = re.sub(r"//.*", "", source.split("#[cfg(test)]\nmod tests {")[0])
    for path in re.finditer(r"\bcrate::(\{[^;]*|\w+)", source):
        group, count = path[1].removeprefix("{"), 1
        while count:
            group, count = re.subn(r"\{[^{}]*\}", "", group)
        yield from re.findall(r"(?:^|,)\s*(\w+)", group)


def import_cycle(folder):
    """One cycle among the modules of a crate, or None."""
    imports, root = defaultdict(set), Path(folder, "src")
    for file in root.rglob("*.rs"):
        parts = file.relative_to(root).with_suffix("").parts
        if parts[0] not in ("lib", "main") and not any(part.startswith("test") or part.endswith("tests") for part in parts):
            imports[parts[0]] |= set(imported_modules(file.read_text(encoding="utf-8"))) - {parts[0]}
    try:
        graphlib.TopologicalSorter(imports).prepare()
    except graphlib.CycleError as error:
        return error.args[1][::-1]
    return None


def main():
    os.chdir(os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
    crates = manifests()
    wrong = list(against_the_direction(crates))
    for folder, used in wrong:
        print(f"{folder} depends on {used}, against the direction of data flow")
    print(f"{len(wrong)} dependencies of crates go against the direction of data flow")
    video = sorted(folder for folder in reached_from(OVERLAY, crates) if folder.startswith(VIDEO))
    print(f"{OVERLAY} depends on {len(video)} crates of video", *video)
    cycles = {folder: cycle for folder in crates if (cycle := import_cycle(folder))}
    for folder, cycle in cycles.items():
        print(f"modules of {folder} import each other: {' -> '.join(cycle)}")
    print(f"{len(cycles)} of {len(crates)} crates have an import cycle")
    return 1 if wrong or video or cycles else 0


if __name__ == "__main__":
    sys.exit(main())
