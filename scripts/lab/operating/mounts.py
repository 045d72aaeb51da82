"""Disks that fail on request."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from network import Host, until

# Debian's fusepy is a module of this Python only.
SERVER = ["/usr/bin/python3", str(Path(__file__).with_name("faulty_server.py"))]


class Disk:
    """A mount at the folder `name` of a node's data. `files` shows its content whatever its fault."""

    def __init__(self, host: Host, name: str) -> None:
        self.host = host
        self.name = name
        self.point = host.folder / "data" / name
        self.folder = host.folder / f"disk{len(host.processes)}"
        self.files = self.folder / "files"
        self.files.mkdir(parents=True)
        self.point.mkdir(parents=True, exist_ok=True)

        self.set_fault("")
        self.mount()

    def mount(self) -> None:
        self.host.start(self.folder.name, *SERVER, str(self.folder), str(self.point))
        self.host.cleanup.callback(self.unmount)
        until("the mount", lambda: os.path.ismount(self.point))

    def unmount(self) -> None:
        self.host.run("umount", "--lazy", "--no-canonicalize", str(self.point), may_fail=True)

    def set_fault(self, fault: str) -> None:
        staged = self.folder / "next"
        staged.write_text(fault)
        staged.replace(self.folder / "fault")

    @contextmanager
    def failing(self, fault: str) -> Iterator[None]:
        """`missing`, or a fault of faulty_server.py. A process that waits for a hanging disk cannot even be killed."""
        if fault == "missing":
            self.unmount()
        self.set_fault(fault)
        try:
            yield
        finally:
            self.set_fault("")
            if fault == "missing":
                self.mount()

    def blobs(self) -> set[str]:
        return {file.name for file in self.files.glob("??/*")}
