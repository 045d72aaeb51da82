"""A FUSE server that offers the file FOLDER/image as FOLDER/device, at the speed of the model disk."""

import ctypes
import os
import stat
import sys
import time
from pathlib import Path

from fusepy import FUSE, Operations  # type: ignore[import-not-found]

from scale.head import Head

# From <sched.h> and <sys/mount.h>.
CLONE_NEWNS = 0x20000
MNT_DETACH = 2


class Device(Operations):  # type: ignore[misc]
    """A file system that consists of one file. fusepy calls its methods one at a time."""

    use_ns = True

    def __init__(self, folder: Path) -> None:
        self.path = folder / "device"
        self.head = Head.open(folder)
        self.image = os.open(folder / "image", os.O_RDWR)
        self.trace = (folder / "trace").open("w")
        # Offset and earlier content of each write that a power failure would lose.
        self.unflushed: list[tuple[int, bytes]] = []

    def init(self, path: str) -> None:
        # The last process of a namespace unmounts ext4 as it ends. If that were this server, it would wait for itself.
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.unshare(CLONE_NEWNS) or libc.umount2(bytes(self.path), MNT_DETACH):
            raise OSError(ctypes.get_errno(), "cannot leave the lab's mount namespace")

    def getattr(self, path: str, handle: int | None = None) -> dict[str, int]:
        return {"st_mode": stat.S_IFREG | 0o600, "st_nlink": 1, "st_size": os.fstat(self.image).st_size}

    def read(self, path: str, size: int, offset: int, handle: int) -> bytes:
        began = time.monotonic()
        data = os.pread(self.image, size, offset)

        self.head.reads += 1
        self.head.read_bytes += size
        self.charge("read", offset, size, began)
        return data

    def write(self, path: str, data: bytes, offset: int, handle: int) -> int:
        began = time.monotonic()
        if self.head.is_volatile:
            self.unflushed.append((offset, os.pread(self.image, len(data), offset)))
        size = os.pwrite(self.image, data, offset)

        self.head.writes += 1
        self.head.written_bytes += size
        self.charge("write", offset, size, began)
        return size

    def fsync(self, path: str, is_data_only: int, handle: int) -> None:
        if not self.head.is_cut:
            self.unflushed.clear()

        self.head.flushes += 1
        self.charge("flush", self.head.position, 0, time.monotonic())

    def destroy(self, path: str) -> None:
        self.trace.close()
        if self.head.is_cut:
            for offset, data in reversed(self.unflushed):
                os.pwrite(self.image, data, offset)

    def charge(self, kind: str, offset: int, size: int, began: float) -> None:
        if self.head.is_traced:
            print(began, kind, offset, size, int(offset != self.head.position), file=self.trace)

        end = began + self.head.move(offset, size)
        if self.head.is_slow:
            time.sleep(max(0, end - time.monotonic()))


if __name__ == "__main__":
    device = Device(Path(sys.argv[1]))
    # With direct_io, no page cache lies between the loop device and the model.
    FUSE(device, str(device.path), foreground=True, nothreads=True, direct_io=True, big_writes=True)
