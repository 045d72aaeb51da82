"""A name server on the host `boot`, which can also reply as broken ones do (RFC 1035)."""

import ipaddress
import select
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from nat.internet import BOOT, BOOT_IPV6, Internet

# Types of records.
A = 1
CNAME = 5
TXT = 16
AAAA = 28

# Flags of a reply, and values that are added to them.
REPLY = 0x8180
TRUNCATED = 0x0200
SERVER_FAILURE = 2
NO_SUCH_NAME = 3

HEADER_LEN = 12
# A pointer to the name of the question, which follows the header.
SAME_NAME = b"\xc0\x0c"
TTL = 5
NAT64_PREFIX = ipaddress.ip_address("64:ff9b::")


@dataclass(frozen=True)
class Query:
    id: bytes
    name: str
    type: int
    question: bytes

    @classmethod
    def parse(cls, message: bytes) -> "Query":
        labels = []
        at = HEADER_LEN
        while length := message[at]:
            labels.append(message[at + 1 : at + 1 + length].decode(errors="replace"))
            at += 1 + length
        (kind,) = struct.unpack_from("!H", message, at + 1)
        return cls(message[:2], ".".join(labels).lower(), kind, message[HEADER_LEN : at + 5])

    def reply(self, answers: list[bytes], additional: tuple[bytes, ...] = (), flags: int = 0) -> bytes:
        header = self.id + struct.pack("!5H", REPLY + flags, 1, len(answers), 0, len(additional))
        return header + self.question + b"".join([*answers, *additional])


def record(kind: int, data: bytes, name: bytes = SAME_NAME) -> bytes:
    return name + struct.pack("!HHIH", kind, 1, TTL, len(data)) + data


@dataclass
class Name:
    """What the server says about a name. `broken` makes the whole reply instead, or none."""

    addresses: list[str] = field(default_factory=list)
    texts: list[str] = field(default_factory=list)
    # Seconds before each reply.
    delay: float = 0
    broken: Callable[[Query], bytes | None] | None = None

    def records(self, kind: int, has_dns64: bool) -> list[bytes]:
        if kind == TXT:
            return [record(TXT, bytes([len(text)]) + text.encode()) for text in self.texts]
        ips = [ipaddress.ip_address(address) for address in self.addresses]
        if has_dns64 and kind == AAAA and all(ip.version == 4 for ip in ips):
            ips = [NAT64_PREFIX + int(ip) for ip in ips]
        return [record(kind, ip.packed) for ip in ips if ip.version == {A: 4, AAAA: 6}.get(kind)]


class NameServer:
    """Serves `names` on an internet, until that ends. All programs of the lab ask at its addresses."""

    def __init__(self, internet: Internet) -> None:
        self.names: dict[str, Name] = {}
        # IPv6 addresses of the clients that get made-up addresses for names with IPv4 alone (RFC 6147).
        self.dns64_clients: set[str] = set()
        self.queries: Counter[str] = Counter()
        self.sockets = [internet.boot_site.udp(address, 53) for address in (BOOT, BOOT_IPV6)]
        self.has_ended = threading.Event()
        serving = threading.Thread(target=self.serve)
        serving.start()
        internet.lab.cleanup.callback(serving.join)
        internet.lab.cleanup.callback(self.has_ended.set)

    def serve(self) -> None:
        while not self.has_ended.is_set():
            for sock in select.select(self.sockets, [], [], 0.5)[0]:
                with suppress(OSError, IndexError, struct.error):
                    message, client = sock.recvfrom(2048)
                    self.answer(sock, Query.parse(message), client)

    def answer(self, sock: socket.socket, query: Query, client: Any) -> None:
        self.queries[query.name] += 1
        name = self.names.get(query.name)
        reply: bytes | None
        if name is None:
            reply = query.reply([], flags=NO_SUCH_NAME)
        elif name.broken:
            reply = name.broken(query)
        else:
            reply = query.reply(name.records(query.type, client[0] in self.dns64_clients))

        if reply is not None:
            timer = threading.Timer(name.delay if name else 0, self.send, (sock, reply, client))
            timer.daemon = True
            timer.start()

    @staticmethod
    def send(sock: socket.socket, reply: bytes, client: Any) -> None:
        with suppress(OSError):
            sock.sendto(reply, client)
