"""The model of a spinning disk: one head, which serves accesses in the order of their arrival."""

import ctypes
import mmap
from pathlib import Path

SEEK_SECONDS = 0.008
BYTES_PER_SECOND = 200_000_000
COUNTERS = ("seeks", "reads", "writes", "flushes", "read_bytes", "written_bytes")


def duration(seeks: int, size: int) -> float:
    """The seconds that the disk needs for these seeks and bytes."""
    return seeks * SEEK_SECONDS + size / BYTES_PER_SECOND


class Head(ctypes.Structure):
    """Counters and switches of a disk, in memory that its server shares with the benchmark."""

    _fields_ = [
        *((name, ctypes.c_uint64) for name in COUNTERS),
        ("position", ctypes.c_uint64),
        # Whether accesses take their time, or are only counted.
        ("is_slow", ctypes.c_bool),
        ("is_traced", ctypes.c_bool),
        # Whether writes are lost unless they are flushed before the power is cut.
        ("is_volatile", ctypes.c_bool),
        ("is_cut", ctypes.c_bool),
    ]

    @staticmethod
    def open(folder: Path) -> "Head":
        with (folder / "head").open("a+b") as file:
            file.truncate(ctypes.sizeof(Head))
            return Head.from_buffer(mmap.mmap(file.fileno(), 0))

    def move(self, offset: int, size: int) -> float:
        """Moves over the bytes of an access, and returns the seconds that this takes."""
        seeks = int(offset != self.position)
        self.seeks += seeks
        self.position: int = offset + size
        return duration(seeks, size)
