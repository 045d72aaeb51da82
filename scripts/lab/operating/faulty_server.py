"""A FUSE server that offers FOLDER/files at MOUNT, with the fault that FOLDER/fault names."""

import errno
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from fusepy import FUSE, Operations  # type: ignore[import-not-found]

ALLOCATING = {"create", "mkdir", "write"}
CHANGING = ALLOCATING | {"rename", "rmdir", "truncate", "unlink", "utimens"}


class FaultyFolder(Operations):  # type: ignore[misc]
    use_ns = True

    def __init__(self, folder: Path) -> None:
        self.files = str(folder / "files")
        self.fault_file = folder / "fault"
        # Each gets the path of the real file.
        self.operations: dict[str, Callable[..., Any]] = {
            "create": lambda path, mode: os.open(path, os.O_RDWR | os.O_CREAT, mode),
            "getattr": self.attributes,
            "mkdir": os.mkdir,
            "open": os.open,
            "read": lambda path, size, offset, handle: os.pread(handle, size, offset),
            "readdir": lambda path, handle: os.listdir(path),
            "release": lambda path, handle: os.close(handle),
            "rename": lambda path, new: os.rename(path, self.files + new),
            "rmdir": os.rmdir,
            "statfs": self.space,
            "truncate": lambda path, length, handle=None: os.truncate(path, length),
            "unlink": os.unlink,
            "write": lambda path, data, offset, handle: os.pwrite(handle, data, offset),
        }

    def __call__(self, name: str, path: str, *arguments: Any) -> Any:
        if name not in ("init", "destroy"):
            self.inject(name)
        if name in self.operations:
            return self.operations[name](self.files + path, *arguments)
        return super().__call__(name, path, *arguments)

    def inject(self, name: str) -> None:
        # With `stalled`, the kernel's caches would still answer all but reads of data.
        while (fault := self.fault_file.read_text()) == "hanging" or (fault == "stalled" and name == "read"):
            time.sleep(0.2)

        if fault == "errors":
            raise OSError(errno.EIO, fault)
        if fault == "readonly" and name in CHANGING:
            raise OSError(errno.EROFS, fault)
        if fault == "full" and name in ALLOCATING:
            raise OSError(errno.ENOSPC, fault)

    def attributes(self, path: str, handle: int | None = None) -> dict[str, int]:
        found = os.lstat(path)
        fields = {name: getattr(found, name) for name in ("st_ino", "st_mode", "st_nlink", "st_size")}
        return fields | {"st_mtime": found.st_mtime_ns}

    def space(self, path: str) -> dict[str, int]:
        blocks = 10_000_000
        free = 0 if self.fault_file.read_text() == "full" else blocks
        return {"f_bsize": 4096, "f_frsize": 4096, "f_blocks": blocks, "f_bfree": free, "f_bavail": free}


if __name__ == "__main__":
    options = {"direct_io": True, "big_writes": True, "use_ino": True, "attr_timeout": 0, "entry_timeout": 0}
    FUSE(FaultyFolder(Path(sys.argv[1])), sys.argv[2], foreground=True, **options)
