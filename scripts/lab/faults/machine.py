"""A server of the fault test: its process, its clock and its disks."""

import os
import shutil
import signal
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from laptop import node_process
from network import Host, until
from nodes import Client

HOUR = 3600
DAY = 24 * HOUR

# Size of the disk for films. It is a tmpfs, which takes only the memory that is used.
DISK_SIZE = "80G"


def faketime_variables(offset_file: Path) -> str:
    """A shell command after which programs add the seconds in a file to the time of day."""
    library = next(Path("/usr").glob("lib*/**/libfaketimeMT.so.1"))
    options = f"FAKETIME_TIMESTAMP_FILE={offset_file} FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1"
    return f"export LD_PRELOAD={library} {options} FAKETIME_FORCE_MONOTONIC_FIX=0\n"


def set_clock(host: Host, offset: int) -> None:
    """Sets a host's clock `offset` seconds ahead. The first call affects only programs that start later."""
    file = host.folder / "clock"
    if not file.exists():
        with (host.folder / "profile").open("a") as profile:
            profile.write(faketime_variables(file))
    file.with_suffix(".new").write_text(f"+{offset}")
    file.with_suffix(".new").replace(file)


@lru_cache(maxsize=512)
def read_version(path: Path, changed_ns: int, size: int) -> bytes:
    """The bytes of a file. Viewers compare each answer with all disks, so it is read only once after a change."""
    return path.read_bytes()


class Machine(Client):
    def __init__(self, host: Host) -> None:
        super().__init__(host, seconds=20)
        self.host = host
        self.url = f"https://{host.address}"
        self.data = host.folder / "nsn/data"
        # The name of its account's key file, and its options of `network join`.
        self.account = ""
        self.roles = ""

        (self.data / "shards").mkdir(parents=True)
        host.run("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE},mode=755", "films", "nsn/data/shards")
        host.cleanup.callback(host.run, "umount", "--lazy", "nsn/data/shards")

    def __repr__(self) -> str:
        return self.host.address

    @property
    def is_relay(self) -> bool:
        return "--relay" in self.roles

    @property
    def is_storage(self) -> bool:
        return "--room" in self.roles or "--capacity" in self.roles

    def run(self, command: str) -> str:
        return self.host.run("sh", "-c", f"PATH={self.host.folder.parent}/bin:$PATH; . ./profile; {command}")

    def peer_id(self) -> str:
        return self.run("nsn-node key inspect-node-key --file nsn/data/chains/club/network/secret_ed25519").strip()

    def is_running(self) -> bool:
        return Path(f"/proc/{node_process(self.host)}/cwd").exists()

    def send_signal(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.kill(node_process(self.host), number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
        # The test is the first process of its namespace, and so the parent of all orphans.
        with suppress(ChildProcessError):
            os.waitpid(node_process(self.host), 0)

    def start(self) -> None:
        file = self.host.folder / "nsn/node.pid"
        file.unlink()
        self.run("setsid --fork nsn/start </dev/null >>nsn/node.log 2>&1")
        until("the new process", file.read_text)

    def set_options(self, options: str) -> None:
        """Adds options for the next start."""
        with (self.host.folder / "nsn/options").open("a") as file:
            file.write(f'NSN_OPTIONS="$NSN_OPTIONS {options}"\n')

    def blob_files(self, store: str) -> list[Path]:
        """The files of the origin (`shards`) or the cache (`relay`)."""
        # Unlike `glob`, `walk` ignores folders that vanish meanwhile.
        folders = [(Path(folder), names) for folder, _, names in os.walk(self.data / store)]
        return [folder / name for folder, names in folders if len(folder.name) == 2 for name in names]

    def blobs(self, store: str) -> set[bytes]:
        found = set()
        for path in self.blob_files(store):
            with suppress(FileNotFoundError):
                status = path.stat()
                found.add(read_version(path, status.st_ctime_ns, status.st_size))
        return found

    def resize_disk(self, size: str | int = DISK_SIZE) -> None:
        self.host.run("mount", "-o", f"remount,size={size}", "nsn/data/shards")

    def erase_films(self) -> None:
        self.run("find nsn/data/shards -mindepth 1 -delete; rm -rf nsn/data/relay nsn/data/shards.json")

    def erase(self) -> None:
        """Leaves only keys and settings, like a new disk after the steps of docs/backup.md."""
        self.erase_films()
        shutil.rmtree(self.data / "chains/club/paritydb")
        self.run("cd nsn/data; rm -rf overlay audit network.json catalogue.redb")
