"""Viewers: curl for downloads, and players that read as fast as a film plays."""

import math
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from http.client import HTTPConnection, HTTPException
from typing import TypeVar
from urllib.parse import urlsplit

from network import MBIT, Failed
from servers import HTTPS_PORT, Link

# Seconds of film that a player has before it plays, and that it reads ahead at most.
FIRST_BUFFER = 2
MAX_BUFFER = 8

T = TypeVar("T")
R = TypeVar("R")


def at_once(work: Callable[[T], R], items: Sequence[T]) -> list[R]:
    with ThreadPoolExecutor(len(items) or 1) as threads:
        return list(threads.map(work, items))


@dataclass(frozen=True)
class Download:
    size: int
    seconds: float
    is_complete: bool

    @property
    def mbit(self) -> float:
        return self.size / self.seconds / MBIT


def download(link: Link, seconds: float, byte_range: str = "", to: str = "/dev/null") -> Download:
    """Runs curl for at most so many seconds. Fails if the response is refused or breaks off."""
    options = ["-sf", "--noproxy", "*", "-m", str(seconds), "-o", to, *(["-r", byte_range] if byte_range else [])]
    report = "%{size_download} %{time_total} %{exitcode} %{errormsg}"
    printed = link.host.run("curl", *options, "-w", report, link.url, seconds=seconds + 30, may_fail=True)
    size, took, status, error = printed.split(" ", 3)

    timed_out = "28"
    if status not in ("0", timed_out):
        raise Failed(f"curl after {size} bytes and {took} s: {error}")
    return Download(int(size), float(took), status == "0")


@dataclass(frozen=True)
class Player:
    """A player of a film at `mbit`, which begins after `wait` seconds at the byte `offset`."""

    link: Link
    seconds: float
    mbit: float = 1
    wait: float = 0
    offset: int = 0
    address: str = "127.0.0.1"
    # Seconds after its request at which a player that has not begun counts as stalled.
    max_start: float = math.inf

    def play(self) -> str:
        """Returns `played`, `stalled`, `refused` or `broken`."""
        time.sleep(self.wait)
        due = time.monotonic() + self.max_start
        with self.link.host.entered(), socket.socket() as sock:
            # Small, so that the system does not read ahead for the player.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
            sock.bind((self.address, 0))
            sock.settimeout(30)
            connection = HTTPConnection(self.link.server, self.link.port)
            connection.sock = sock
            try:
                sock.connect((self.link.server, self.link.port))
                if self.link.port == HTTPS_PORT:
                    connection.sock = ssl.create_default_context().wrap_socket(sock, server_hostname=self.link.server)
                connection.request("GET", self.link.path, headers={"Range": f"bytes={self.offset}-"})
                with closing(connection), connection.getresponse() as response:
                    if response.status != 307:
                        return self.watch(response.read1, due) if response.status == 206 else "refused"
                    target = urlsplit(response.headers["location"])
            except (OSError, HTTPException):
                return "broken"

        link = replace(self.link, server=target.netloc, path=f"{target.path}?{target.query}")
        return replace(self, link=link, wait=0).play()

    def watch(self, read: Callable[[int], bytes], due: float) -> str:
        end = time.monotonic() + self.seconds
        began = None
        # Seconds of film.
        received = 0.0
        has_stalled = False

        while time.monotonic() < end:
            piece = read(32 * 1024)
            if not piece:
                return "broken"

            played = time.monotonic() - began if began else 0
            has_stalled |= played > received
            received += len(piece) / (self.mbit * MBIT)
            if not began and received >= FIRST_BUFFER:
                began = time.monotonic()
                has_stalled |= began > due
            time.sleep(max(0, received - played - MAX_BUFFER))
        return "stalled" if has_stalled or not began else "played"
