"""The model disk: ext4 on a loop device over FUSE."""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from network import MIB, Lab, until

from scale import traces
from scale.head import COUNTERS, Head, duration

SIZE = 100 * 1024 * MIB
QUEUE = {"scheduler": "none", "read_ahead_kb": "128"}
# The Python that has Debian's libraries.
SYSTEM_PYTHON = "/usr/bin/python3"


@dataclass
class Usage:
    """What a disk has done in some time. FUSE splits reads and writes into pieces of at most 128 KiB."""

    seeks: int = 0
    reads: int = 0
    writes: int = 0
    flushes: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    clock_s: float = 0

    @property
    def disk_s(self) -> float:
        return duration(self.seeks, self.read_bytes + self.written_bytes)

    def detail(self) -> dict[str, float]:
        return vars(self) | {"disk_s": self.disk_s}


class Disk:
    """An empty file system for the folder `path`. Only one disk may be mounted at a time."""

    is_traced = False

    def __init__(self, lab: Lab, path: Path) -> None:
        self.path = path
        self.run = lab.router.run
        self.folder = lab.folder / "disk"
        self.image = self.folder / "image"
        self.mounts = lab.cleanup.enter_context(ExitStack())

        path.mkdir(parents=True)
        self.folder.mkdir()
        self.head = Head.open(self.folder)
        with self.image.open("wb") as image:
            image.truncate(SIZE)
        self.run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", str(self.image))

    def mount_directly(self) -> None:
        """Mounts the file system without the model, to prepare it."""
        self.mounts.close()
        self.attach(self.image)

    def mount(self) -> None:
        """Mounts the file system anew, with nothing in the page cache. Outside of `measure` it only counts."""
        self.mounts.close()
        self.head.is_cut = False
        if self.is_traced:
            self.mounts.callback(traces.explain, self.folder)

        device = self.folder / "device"
        device.touch()
        lab_sources = Path(__file__).parents[1]
        server = subprocess.Popen([SYSTEM_PYTHON, "-m", "scale.disk_server", self.folder], cwd=lab_sources)
        self.mounts.callback(server.wait, 60)
        until("the model disk", lambda: device.stat().st_size, 30, pause=0.05)
        self.mounts.callback(self.run, "umount", "--lazy", str(device))
        self.attach(device)

        number = self.path.stat().st_dev
        loop = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
        for name, value in QUEUE.items():
            (loop / "queue" / name).write_text(value)
        # This loads the block bitmaps, which ext4 would do by itself at a random time in the next seconds.
        Path(f"/proc/fs/ext4/{loop.name}/mb_groups").read_bytes()

    def attach(self, file: Path) -> None:
        # The kernel frees such a loop device when it is unmounted.
        self.run("mount", "-t", "ext4", "-o", "loop", str(file), str(self.path))
        self.mounts.callback(self.run, "umount", str(self.path))

    def sync(self) -> None:
        self.run("sync", "--file-system", str(self.path))

    @contextmanager
    def count(self) -> Iterator[Usage]:
        """Counts the accesses during a block. The result is filled in at its end."""
        usage = Usage()
        before = Head.from_buffer_copy(self.head)
        began = time.monotonic()
        yield usage

        usage.clock_s = time.monotonic() - began
        for name in COUNTERS:
            setattr(usage, name, getattr(self.head, name) - getattr(before, name))

    @contextmanager
    def measure(self) -> Iterator[Usage]:
        """Like `count`, but accesses take their time, and the write-back that the block causes is included."""
        self.sync()
        self.head.is_slow = True
        self.head.is_traced = self.is_traced
        try:
            with self.count() as usage:
                yield usage
                self.sync()
        finally:
            self.head.is_slow = False
            self.head.is_traced = False
