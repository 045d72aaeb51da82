"""Traces of the model disk, labelled with what ext4 stores at each place."""

import re
import subprocess
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

BLOCK = 4096
# debugfs limits the length of a command.
NUMBERS_PER_COMMAND = 500
SPECIAL_INODES = {2: "folder /", 8: "journal"}
TABLE = re.compile(r"(superblock|Group descriptors|Block bitmap|Inode bitmap|Inode table) at (\d+)(?:-(\d+))?")


@dataclass
class Access:
    """Reads, writes or flushes that follow each other without a seek."""

    at: float
    kind: str
    block: int
    size: int
    is_seek: bool


def parse(trace: str) -> list[Access]:
    accesses: list[Access] = []
    for line in trace.splitlines():
        at, kind, offset, size, seeks = line.split()
        if accesses and accesses[-1].kind == kind and seeks == "0":
            accesses[-1].size += int(size)
        else:
            accesses.append(Access(float(at), kind, int(offset) // BLOCK, int(size), seeks == "1"))
    return accesses


def debugfs(image: Path, commands: list[str]) -> str:
    script = "\n".join(commands)
    return subprocess.run(["debugfs", "-f-", image], input=script, capture_output=True, text=True, check=True).stdout


def look_up(image: Path, command: str, numbers: set[int]) -> dict[int, str]:
    """The inodes of blocks with `icheck`, or the paths of inodes with `ncheck`."""
    words = [str(number) for number in numbers]
    starts = range(0, len(words), NUMBERS_PER_COMMAND)
    printed = debugfs(image, [" ".join([command, *words[at : at + NUMBERS_PER_COMMAND]]) for at in starts])
    return {int(number): answer for number, answer in re.findall(r"^(\d+)\t([\d/].*)$", printed, re.MULTILINE)}


def label(image: Path, blocks: set[int]) -> dict[int, str]:
    """The kind of each block that is in use, and its path if it has one."""
    inodes = {block: int(inode) for block, inode in look_up(image, "icheck", blocks).items()}
    paths = look_up(image, "ncheck", set(inodes.values()))
    printed = debugfs(image, [f"stat <{inode}>" for inode in paths])
    folders = set(map(int, re.findall(r"Inode: (\d+) +Type: directory", printed)))
    names = {inode: f"{'folder' if inode in folders else 'data'} {path}" for inode, path in paths.items()}
    names |= SPECIAL_INODES
    labels = {block: names[inode] for block, inode in inodes.items() if inode in names}

    layout = subprocess.run(["dumpe2fs", image], capture_output=True, text=True, check=True).stdout
    for name, first, last in TABLE.findall(layout):
        inside = blocks.intersection(range(int(first), int(last or first) + 1))
        labels |= dict.fromkeys(inside, name.lower().replace(" ", "_"))
    return labels


def explain(folder: Path) -> None:
    """Writes the trace of an unmounted disk to a new log: the seeks by their cause, and then each access."""
    accesses = parse((folder / "trace").read_text())
    if not accesses:
        return

    labels = label(folder / "image", {access.block for access in accesses})
    seeks: Counter[str] = Counter()
    lines = []
    for access in accesses:
        line = f"{access.at - accesses[0].at:8.3f} s {'seek' if access.is_seek else '':4} {access.kind:5}"
        if access.size:
            place = labels.get(access.block, "deleted")
            seeks[f"{access.kind} {place.split()[0]}"] += access.is_seek
            line += f" {access.size // 1024:6} KiB at block {access.block:8} {place}"
        lines.append(line)

    summary = [f"# {count} seeks: {cause}" for cause, count in seeks.most_common()]
    number = len(list(folder.glob("trace*.log"))) + 1
    (folder / f"trace{number}.log").write_text("\n".join([*summary, *lines, ""]))
