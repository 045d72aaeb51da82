"""Hosts in network namespaces, each joined to one router directly or by a line."""

import ctypes
import fcntl
import json
import os
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

# Bytes per second.
MBIT = 125_000
MIB = 1024 * 1024

# From <sched.h> and <linux/if_tun.h>.
CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
IFF_TAP_NO_PI = 0x1002

# Rules of nftables that translate between a host's two addresses without state, as a cloud provider does.
ONE_TO_ONE_NAT = """table ip {port} {{
    chain outbound {{ type filter hook prerouting priority raw; iif {port} ip saddr set {public}; }}
    chain inbound {{ type filter hook postrouting priority raw; oif {port} ip daddr set {private}; }}
}}"""

# Rules of a home router: it translates a host's connections, and lets no other in.
HOME_NAT = """table ip {port} {{
    chain outbound {{ type nat hook postrouting priority srcnat; iif {port} masquerade; }}
    chain inbound {{ type filter hook forward priority filter; oif {port} ct state new drop; }}
}}"""

libc = ctypes.CDLL(None, use_errno=True)
T = TypeVar("T")


class Failed(Exception):
    """A case could not be measured."""


def until(what: str, attempt: Callable[[], T], seconds: float = 90, pause: float = 0.2) -> T:
    """Repeats an attempt until its result is true."""
    deadline = time.monotonic() + seconds
    reason = ""
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except (OSError, Failed) as error:
            reason = f": {error}"
        time.sleep(pause)
    raise Failed(f"timed out waiting for {what}{reason}")


def require(holds: object, fault: str) -> None:
    if not holds:
        raise Failed(fault)


@dataclass(frozen=True)
class Line:
    """Properties of a line, the same in each direction."""

    mbit: float
    rtt_ms: float
    loss_percent: float = 0
    # By default one round trip, and at least 50 ms.
    queue_ms: float | None = None
    jitter_ms: float = 0
    # Packets that arrive 3 ms late.
    late_percent: float = 0

    def encode(self) -> bytes:
        """The command for nsn-line."""
        queue_ms = max(self.rtt_ms, 50) if self.queue_ms is None else self.queue_ms
        fields = {
            "rate": round(self.mbit * MBIT),
            "queue": round(self.mbit * MBIT * queue_ms / 1000),
            "delay": self.rtt_ms / 2000,
            "jitter": self.jitter_ms / 1000,
            "loss": self.loss_percent / 100,
            "reordering": self.late_percent / 100,
        }
        return json.dumps(fields).encode() + b"\n"


@dataclass(frozen=True)
class Traffic:
    """Bytes that a host has sent into its line, with all headers, and those that the full queue has dropped."""

    sent: int
    dropped: int


def set_namespace(descriptor: int) -> None:
    if libc.setns(descriptor, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


@contextmanager
def returning_home() -> Iterator[None]:
    """Returns this thread to its present network namespace afterwards."""
    with open("/proc/thread-self/ns/net") as home:
        try:
            yield
        finally:
            set_namespace(home.fileno())


class LocalHost:
    """A folder in which programs run on the machine's own network. `cleanup` ends them."""

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.folder = folder
        self.folder.mkdir()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Moves this thread to the host. Sockets and processes that it creates stay there."""
        yield

    def run(self, *command: str, seconds: float = 300, may_fail: bool = False) -> str:
        """Runs a command, and returns its output."""
        with self.entered():
            ended = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=seconds)
        if ended.returncode and not may_fail:
            raise Failed(f"{' '.join(command)[-200:]}: {ended.stderr[-1000:]}")
        return ended.stdout

    def start(self, name: str, *command: str) -> Path:
        """Starts a program that ends with the lab. Returns its log."""
        log = self.folder / f"{name}.log"
        with self.entered(), log.open("a") as output:
            process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self.processes[name] = process
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return log


class Host(LocalHost):
    """A network namespace with a folder. Its address looks public, since nodes do not pace private viewers."""

    def __init__(self, lab: "Lab", number: int, name: str = "") -> None:
        super().__init__(lab.folder / (name or f"host{number}"), lab.cleanup)
        self.address = f"11.{number}.0.1"
        self.gateway = f"11.{number}.0.254"

        with returning_home():
            if libc.unshare(CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot create a network namespace")
            self.namespace = self.cleanup.enter_context(open("/proc/thread-self/ns/net")).fileno()
        self.namespace_path = f"/proc/{os.getpid()}/fd/{self.namespace}"
        self.ip("link set lo up")

    @contextmanager
    def entered(self) -> Iterator[None]:
        with returning_home():
            set_namespace(self.namespace)
            yield

    def ip(self, *commands: str) -> None:
        for arguments in commands:
            self.run("ip", *arguments.split())

    def sysctl(self, pattern: str, value: int) -> None:
        """Changes the settings below /proc/sys/net whose paths match."""
        with self.entered():
            for path in Path("/proc/sys/net").glob(pattern):
                path.write_text(str(value))

    def open_tun(self, name: str, kind: int = IFF_TUN_NO_PI) -> int:
        with self.entered():
            device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        self.cleanup.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), kind))
        return device

    def attach(self, own_device: int, router_device: int, line: Line) -> None:
        """Joins a device of the host to one of the router by a line."""
        path = str(self.folder / "line")
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(path)
            listener.listen()
            listener.settimeout(30)
            command = [os.environ["NSN_LINE"], path]
            process = subprocess.Popen(command, stdin=own_device, stdout=router_device)
            self.cleanup.enter_context(process)
            self.control = self.cleanup.enter_context(listener.accept()[0])

        # A line that waits for the processor would add jitter.
        with suppress(PermissionError):
            os.sched_setscheduler(process.pid, os.SCHED_FIFO, os.sched_param(1))
        self.set_line(line)

    def set_line(self, line: Line) -> Traffic:
        """Changes the host's line at once."""
        self.line = line
        self.control.sendall(line.encode())
        with self.control.makefile() as answers:
            return Traffic(**json.loads(answers.readline()))

    def traffic(self) -> Traffic:
        return self.set_line(self.line)


class Lab:
    """The hosts of one run. `cleanup` ends them and their programs."""

    def __init__(self, folder: Path, cleanup: ExitStack, is_quick: bool) -> None:
        self.folder = folder
        self.cleanup = cleanup
        self.is_quick = is_quick
        self.count = 0
        self.router = Host(self, 0)
        self.router.sysctl("ipv4/ip_forward", 1)

    @contextmanager
    def part(self, name: str) -> Iterator["Lab"]:
        """A lab with hosts of its own, which end with the block."""
        (self.folder / name).mkdir()
        with ExitStack() as cleanup:
            yield Lab(self.folder / name, cleanup, self.is_quick)

    def host(self, line: Line | None = None, tcp: str = "cubic") -> Host:
        """Adds a host. `tcp` is the congestion control of its sockets that ask for none."""
        self.count += 1
        host = Host(self, self.count)
        port = f"port{self.count}"
        if line:
            host.attach(host.open_tun("eth0"), self.router.open_tun(port), line)
        else:
            self.router.ip(f"link add {port} type veth peer name eth0 netns {host.namespace_path}")

        for side, device, address in ((self.router, port, host.gateway), (host, "eth0", host.address)):
            side.ip(f"address add {address}/24 dev {device}")
            # Chromium aborts its requests when an IPv6 address appears, two seconds later.
            side.ip(f"link set {device} addrgenmode none")
            side.ip(f"link set {device} txqueuelen 10000 up")
        host.ip(f"route add 11.0.0.0/8 via {host.gateway} congctl {tcp}")
        return host

    def home_host(self, line: Line) -> Host:
        """Adds a host behind a NAT that maps no ports."""
        host = self.host(line)
        self.router.run("nft", HOME_NAT.format(port=f"port{self.count}"))
        return host

    def separate(self, one: Host, other: Host) -> None:
        """Drops all packets between two hosts."""
        one.ip(f"route add blackhole {other.address}")
        other.ip(f"route add blackhole {one.address}")

    def cloud_host(self) -> Host:
        """Adds a host behind a 1:1 NAT. Its interface has only a private address, which no other host reaches."""
        host = self.host()
        port = f"port{self.count}"
        private = f"10.{self.count}.0.1"
        gateway = f"10.{self.count}.0.254"

        host.ip("address flush dev eth0")
        host.ip(f"address add {private}/24 dev eth0")
        host.ip(f"route replace 11.0.0.0/8 via {gateway}")
        self.router.ip(f"address add {gateway}/24 dev {port}")
        self.router.ip(f"route add {host.address} via {private}")
        self.router.run("nft", ONE_TO_ONE_NAT.format(port=port, public=host.address, private=private))
        return host
