#!/usr/bin/env python3
"""Prints ports that are free for TCP and UDP, and that no other test gets.

    scripts/ports.py COUNT

It shares its counter with `free_port` in p2p/base/src/host.rs, which has the reasons.
"""

import contextlib
import os
import random
import socket
import sys
import tempfile


def next_turn():
    try:
        with open(os.path.join(tempfile.gettempdir(), "nsn-test-ports"), "ab", buffering=0) as file:
            file.write(b".")
            return file.tell()
    except OSError:
        return random.getrandbits(32)


def free_port():
    while True:
        port = 10_000 + next_turn() % 20_000
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port


if __name__ == "__main__":
    print(*(free_port() for _ in range(int(sys.argv[1]))))
