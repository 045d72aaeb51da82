"""Puts a line of nsn-line between each site and the internet, and keeps the lines until it is stopped.

Run by `scripts/natlab.sh delay` in the namespace of the internet, with the round trip between two sites in
milliseconds, the lab's folder, and the ports of the sites. The lines carry Ethernet frames, so ARP is delayed too.
"""

import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from network import TUNSETIFF, Line

# From <linux/if_tun.h>.
IFF_TAP_NO_PI = 0x1002

# Rate of each line in Mbit/s, as at a server.
RATE = 1000


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


def open_tap(name: str, bridge: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    ip(f"link set {name} addrgenmode none txqueuelen 10000 master {bridge} up")
    return device


def insert_line(port: str, line: Line, folder: Path) -> socket.socket:
    """Moves a site's port to a bridge of its own, which a line joins to the internet. Closing the result ends it."""
    bridge = f"{port}-bridge"
    ip(f"link add {bridge} type bridge")
    ip(f"link set {bridge} addrgenmode none up")
    inner = open_tap(f"{port}-inner", bridge)
    outer = open_tap(f"{port}-outer", "internet")

    path = str(folder / f"{port}.line")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        listener.settimeout(30)
        process = subprocess.Popen([os.environ["NSN_LINE"], path], stdin=inner, stdout=outer)
        control = listener.accept()[0]
    # A line that waits for the processor would add jitter.
    with suppress(PermissionError):
        os.sched_setscheduler(process.pid, os.SCHED_FIFO, os.sched_param(1))

    control.sendall(line.encode())
    control.recv(1024)
    ip(f"link set {port} master {bridge}")
    return control


def keep_lines() -> None:
    rtt_ms, folder, *ports = sys.argv[1:]
    # A packet between two sites passes two lines.
    line = Line(RATE, int(rtt_ms) / 2)
    controls = [insert_line(port, line, Path(folder)) for port in ports]
    print(f"{len(controls)} lines are ready", flush=True)
    signal.pause()


if __name__ == "__main__":
    keep_lines()
