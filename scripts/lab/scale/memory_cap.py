"""A control group of version 1 or 2 that limits the memory of its processes, with their page cache."""

import os
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from network import Failed, require

ROOT = Path("/sys/fs/cgroup")
ADVICE = f"set NSN_CGROUP to a control group whose children have the memory controller, such as {ROOT} in version 2"


@dataclass(frozen=True)
class Names:
    """A version's files, and its counter of anonymous memory."""

    limit: str
    swap_limit: str
    usage: str
    events: str
    anonymous: str


V1 = Names("limit_in_bytes", "memsw.limit_in_bytes", "usage_in_bytes", "oom_control", "rss")
V2 = Names("max", "swap.max", "current", "events", "anon")


def own_group(memberships: str) -> Path:
    """The group that accounts for a process's memory, by the text of /proc/PID/cgroup."""
    unified = ROOT
    for line in memberships.splitlines():
        _, controllers, group = line.split(":", 2)
        if "memory" in controllers.split(","):
            return ROOT / "memory" / group.lstrip("/")
        if not controllers:
            unified = ROOT / group.lstrip("/")
    return unified


class MemoryCap:
    """A group without swap below that of this process, or below NSN_CGROUP. `cleanup` removes it."""

    def __init__(self, cleanup: ExitStack, limit: int) -> None:
        parent = Path(os.environ.get("NSN_CGROUP") or own_group(Path("/proc/self/cgroup").read_text()))
        self.folder = parent / f"nsn-scale-{os.urandom(4).hex()}"
        try:
            self.folder.mkdir()
        except OSError as error:
            raise Failed(f"cannot create a control group: {error}; {ADVICE}") from error
        cleanup.callback(self.folder.rmdir)

        # In version 2, only the root and groups without processes can pass the controller on.
        self.names = V1 if self.file(V1.limit).exists() else V2
        require(self.file(self.names.limit).exists(), f"cannot limit memory below {parent}; {ADVICE}")
        self.file(self.names.limit).write_text(str(limit))

        # Version 1 limits the sum of memory and swap.
        if self.file(self.names.swap_limit).exists():
            self.file(self.names.swap_limit).write_text(str(limit if self.names is V1 else 0))

    def file(self, name: str) -> Path:
        return self.folder / f"memory.{name}"

    def counter(self, file: str, name: str) -> int:
        words = self.file(file).read_text().split()
        return int(words[words.index(name) + 1])

    def launcher(self) -> list[str]:
        """The words before a command that run it in this group."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.folder / "cgroup.procs")]

    def used_bytes(self) -> int:
        return int(self.file(self.names.usage).read_text())

    def anonymous_bytes(self) -> int:
        return self.counter("stat", self.names.anonymous)

    def kills(self) -> int:
        return self.counter(self.names.events, "oom_kill")
