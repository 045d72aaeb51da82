"""What a process uses."""

import ctypes
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from network import libc, require

KIB = 1024


@dataclass(frozen=True)
class Usage:
    """`memory` is anonymous memory in bytes. `wakeups` counts the sleeps of each thread, by its id."""

    cpu_seconds: float
    memory: int
    descriptors: int
    wakeups: dict[str, int]

    def wakeups_since(self, before: "Usage") -> int:
        """Threads that have ended meanwhile are missing."""
        return sum(count - before.wakeups.get(thread, 0) for thread, count in self.wakeups.items())


def read_usage(pid: int) -> Usage:
    folder = Path(f"/proc/{pid}")
    wakeups = {}
    for thread in folder.glob("task/*"):
        with suppress(OSError):
            wakeups[thread.name] = status_field(thread, "voluntary_ctxt_switches")
    return Usage(cpu_seconds(pid), status_field(folder, "RssAnon") * KIB, len(os.listdir(folder / "fd")), wakeups)


def cpu_seconds(pid: int) -> float:
    """The process's clock is exact, while /proc rounds to 10 ms."""
    clock = ctypes.c_int()
    require(libc.clock_getcpuclockid(pid, ctypes.byref(clock)) == 0, f"the process {pid} has ended")
    return time.clock_gettime(clock.value)


def status_field(folder: Path, name: str) -> int:
    return int((folder / "status").read_text().partition(f"\n{name}:")[2].split()[0])
