"""A client of HTTP/2 (RFC 9113) that is small enough for tens of thousands of connections in one process."""

import socket
import ssl
import struct
import time
from dataclasses import dataclass

from network import require
from servers import HTTPS_PORT

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
TIMEOUT_SECONDS = 10

# Types of frames, and their flags.
DATA = 0
HEADERS = 1
RST_STREAM = 3
SETTINGS = 4
PING = 6
GOAWAY = 7
WINDOW_UPDATE = 8
END_STREAM = 1
ACK = 1
END_HEADERS = 4

# Length, type, flags and stream.
FRAME_HEADER = struct.Struct(">3sBBI")

# Bytes of all responses of a connection together. Each one has the default window of 65,535 bytes.
WINDOW = 15 << 20

# A field that the server has to keep in its table (RFC 7541, 6.2.1).
LITERAL_WITH_INDEXING = b"\x40"

BROWSER_FIELDS = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0 Safari/537.36",
    "accept": "*/*",
    "accept-encoding": "identity",
    "accept-language": "en-GB,en;q=0.9",
    "sec-fetch-dest": "video",
    "sec-fetch-mode": "no-cors",
    "sec-fetch-site": "same-origin",
}


@dataclass(frozen=True)
class Frame:
    kind: int
    payload: bytes = b""
    flags: int = 0
    stream: int = 0

    def encode(self) -> bytes:
        length = len(self.payload).to_bytes(3, "big")
        return FRAME_HEADER.pack(length, self.kind, self.flags, self.stream) + self.payload


def encode_field(name: str, value: str) -> bytes:
    """A header field whose name and value have at most 126 ASCII characters each."""
    return LITERAL_WITH_INDEXING + b"".join(bytes([len(text)]) + text.encode() for text in (name, value))


class Connection:
    """A connection to HTTPS on loopback, with one request at a time. It never reconnects."""

    def __init__(self, source: str, tls: ssl.SSLContext) -> None:
        plain = socket.create_connection(("127.0.0.1", HTTPS_PORT), TIMEOUT_SECONDS, (source, 0))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = tls.wrap_socket(plain, server_hostname="127.0.0.1")
        self.next_stream = 1
        self.used_at = time.monotonic()

        window = Frame(WINDOW_UPDATE, struct.pack(">I", WINDOW))
        self.socket.sendall(PREFACE + Frame(SETTINGS).encode() + window.encode())

    def read(self, length: int) -> bytes:
        data = b""
        while len(data) < length:
            piece = self.socket.recv(length - len(data))
            require(piece, "the relay has closed the connection")
            data += piece
        return data

    def read_frame(self) -> Frame:
        length, kind, flags, stream = FRAME_HEADER.unpack(self.read(FRAME_HEADER.size))
        return Frame(kind, self.read(int.from_bytes(length, "big")), flags, stream)

    def get(self, path: str, length: int) -> bytes:
        """Requests the first bytes at a path. Returns the body, whatever the status is."""
        target = {":method": "GET", ":scheme": "https", ":authority": "127.0.0.1", ":path": path}
        fields = {**target, **BROWSER_FIELDS, "range": f"bytes=0-{length - 1}"}
        block = b"".join(encode_field(name, value) for name, value in fields.items())
        self.socket.sendall(Frame(HEADERS, block, END_STREAM | END_HEADERS, self.next_stream).encode())
        self.next_stream += 2
        self.used_at = time.monotonic()

        body = b""
        while True:
            frame = self.read_frame()
            require(frame.kind != GOAWAY, "the relay has sent GOAWAY")
            require(frame.kind != RST_STREAM, "the relay has reset the stream")
            if frame.kind in (SETTINGS, PING) and not frame.flags & ACK:
                self.socket.sendall(Frame(frame.kind, frame.payload if frame.kind == PING else b"", ACK).encode())
            if frame.kind == DATA:
                body += frame.payload
            if frame.kind in (DATA, HEADERS) and frame.flags & END_STREAM:
                return body
