"""Viewers of a relay over HTTPS on its loopback: those that play, and those that are only connected."""

import json
import ssl
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address
from typing import TypeVar

from certificates import NEW_CERTIFICATE
from network import MBIT, MIB, Failed, Host, require, until
from results import Result
from servers import HTTPS_PORT, load_tool

from scale.http2 import Connection

SITE = f"https://127.0.0.1:{HTTPS_PORT}"

# nsn-load counts from 127.16.0.1.
FIRST_IDLE_ADDRESS = IPv4Address("127.32.0.1")

# Connections or requests of idle viewers: in a second, and at a time.
PER_SECOND = 700
PARALLEL = 8

# Seconds after which an idle viewer's next request is due. A relay closes its connection after 60 s.
KEEP_ALIVE_SECONDS = 35

# Seconds in which all idle viewers have to connect.
CONNECT_SECONDS = 120

# Seconds in which all players start.
RAMP_SECONDS = 10

T = TypeVar("T")


def https_on_loopback(host: Host) -> str:
    """Makes a self-signed certificate, and returns the settings of a node that uses it."""
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    host.run(*f"{NEW_CERTIFICATE} -subj /CN=relay -keyout key.pem -out cert.pem {extensions}".split())
    return f"http.https_listen_addr = '127.0.0.1:{HTTPS_PORT}'\nhttp.certificate = 'cert.pem'\nhttp.key = 'key.pem'\n"


def print_failures(what: str, reasons: dict[str, int]) -> None:
    for reason, count in reasons.items():
        print(f"{count} failures of {what}: {reason}", file=sys.stderr)


class Players:
    """Players of nsn-load, spread over some films. `seconds` count from the start of the last one."""

    def __init__(self, host: Host, films: list[str], count: int, mbit: int, seconds: int) -> None:
        options = f"--ca cert.pem --players {count} --rate {mbit} --ramp {count / RAMP_SECONDS} --duration {seconds}"
        urls = [f"--url={SITE}/v1/content/{film}" for film in films]
        self.log = host.start("players", load_tool("nsn-load"), "play", *options.split(), *urls)
        self.process = host.processes["players"]
        self.mbit = mbit
        self.seconds = seconds

    def is_playing(self) -> bool:
        return self.process.poll() is None

    def wait_until_started(self) -> None:
        until("the players", lambda: "all_started" in self.log.read_text() or not self.is_playing())

    def results(self) -> list[Result]:
        """Waits for their end."""
        require(self.process.wait(2 * (RAMP_SECONDS + self.seconds)) == 0, f"nsn-load: {self.log.read_text()}")
        summary = json.loads(self.log.read_text().splitlines()[-1])
        print_failures("players", summary["failures"])

        detail = {
            "players": summary["players"],
            "mib": summary["bytes"] / MIB,
            "first_byte_p99_ms": summary["first_byte_ms"]["p99"] or 0,
        }
        # A player that never gets enough to start has no stall.
        least_received = summary["bytes_each"]["min"] / (self.mbit * MBIT)
        return [
            Result("stalls", summary["stalls"], "stalls", at_most=0, detail=detail),
            Result("failed_players", summary["failed"], "players", at_most=0),
            Result("least_received", least_received, "s of film", at_least=self.seconds),
        ]


class IdleViewers:
    """Viewers with one connection each, on which they request `beginning`, the first bytes of a film."""

    def __init__(self, host: Host, film: str, beginning: bytes) -> None:
        self.host = host
        self.path = f"/v1/content/{film}"
        self.beginning = beginning
        self.tls = ssl.create_default_context(cafile=host.folder / "cert.pem")
        self.tls.set_alpn_protocols(["h2"])
        # With X25519, a handshake costs OpenSSL several times as much on some processors.
        self.tls.set_ecdh_curve("prime256v1")

        self.connections: set[Connection] = set()
        self.refused: Counter[str] = Counter()
        self.dropped: Counter[str] = Counter()
        host.cleanup.callback(self.close)

    def close(self) -> None:
        for connection in self.connections:
            connection.socket.close()

    def connect(self, count: int) -> None:
        deadline = time.monotonic() + CONNECT_SECONDS
        for first in range(0, count, PER_SECOND):
            require(time.monotonic() < deadline, f"only {first} viewers in {CONNECT_SECONDS} s; use an idle machine")
            self.refused += self.run_paced(self.open, range(first, min(count, first + PER_SECOND)))
            self.request_again()

    def request_again(self, idle_seconds: float = KEEP_ALIVE_SECONDS) -> None:
        """Lets each viewer that was idle for this long make a request."""
        now = time.monotonic()
        due = [connection for connection in self.connections if now - connection.used_at >= idle_seconds]
        self.dropped += self.run_paced(self.request, sorted(due, key=lambda connection: connection.used_at))

    def open(self, number: int) -> None:
        connection = Connection(str(FIRST_IDLE_ADDRESS + number), self.tls)
        self.connections.add(connection)
        self.request(connection)

    def request(self, connection: Connection) -> None:
        try:
            body = connection.get(self.path, len(self.beginning))
            require(body == self.beginning, f"the answer is {body[:120]!r}")
        except (Failed, OSError):
            self.connections.remove(connection)
            connection.socket.close()
            raise

    def run_paced(self, action: Callable[[T], None], items: Sequence[T]) -> Counter[str]:
        """Runs an action on each item, and counts the failures by their reason."""
        began = time.monotonic()

        def attempt(index: int) -> str | None:
            time.sleep(max(0, began + index / PER_SECOND - time.monotonic()))
            try:
                action(items[index])
            except (Failed, OSError) as error:
                return repr(error)
            return None

        with self.host.entered(), ThreadPoolExecutor(PARALLEL) as threads:
            return Counter(filter(None, threads.map(attempt, range(len(items)))))

    def results(self) -> list[Result]:
        print_failures("new viewers", self.refused)
        print_failures("connected viewers", self.dropped)
        return [
            Result("refused", self.refused.total(), "viewers", at_most=0),
            Result("dropped", self.dropped.total(), "viewers", at_most=0),
        ]
