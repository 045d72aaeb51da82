"""Shared by the lab's tests: sites, counters, and sockets in the lab's namespaces.

A socket stays in the namespace in which it was created. So one process can have sockets in all
namespaces, and play both sides of a connection.
"""

import ctypes
import json
import os
import select
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import dataclass

BOOT = "11.200.0.1"
BOOT_SECOND = "11.201.0.1"
BOOT_IPV6 = "2a00:200::2"
STUN_PORT = 3478
TURN_USER = "lab"
TURN_PASSWORD = "natlab"

# From <sched.h>.
CLONE_NEWNET = 0x40000000

libc = ctypes.CDLL(None, use_errno=True)


def say(text):
    """Prints progress and errors to standard error. Standard output is for results."""
    print(text, file=sys.stderr, flush=True)


@dataclass
class Site:
    """A host of the lab with its NAT."""

    name: str
    kind: str
    number: int
    generation: int

    @property
    def address(self):
        """Its public address."""
        return f"11.{self.number}.0.{self.generation}"

    @property
    def inside(self):
        """Its local address."""
        return self.address if self.kind == "open" else f"192.168.{self.number}.2"

    @property
    def ipv6(self):
        """The IPv6 address of its host, if its kind has one."""
        return f"2a00:{self.number}::2"

    @property
    def router(self):
        """The internal address of its NAT."""
        return f"192.168.{self.number}.1"


class Lab:
    """A running lab."""

    def __init__(self, folder, script):
        self.folder = folder
        self.name = os.path.basename(folder)
        self.script = script
        with open("/proc/thread-self/ns/net") as own:
            self.home = os.dup(own.fileno())

    def sites(self):
        """The current sites by name."""
        with open(f"{self.folder}/sites") as file:
            rows = [line.split() for line in file]
        return {row[0]: Site(row[0], row[1], int(row[2]), int(row[3])) for row in rows}

    def namespace(self, where):
        return f"nsnlab-{self.name}-{where}"

    @contextmanager
    def inside(self, where):
        """Switches this thread to the namespace of `where` within the block."""
        with open(f"/run/netns/{self.namespace(where)}") as target:
            self._enter(target.fileno())
        try:
            yield
        finally:
            self._enter(self.home)

    @staticmethod
    def _enter(descriptor):
        if libc.setns(descriptor, CLONE_NEWNET) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

    def udp(self, where, address="0.0.0.0", port=0):
        """A UDP socket in the namespace of `where`."""
        with self.inside(where):
            made = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        made.bind((address, port))
        made.setblocking(False)
        return made

    def tcp(self, where):
        """A TCP socket in the namespace of `where`."""
        with self.inside(where):
            return socket.socket(socket.AF_INET, socket.SOCK_STREAM)

    def run(self, where, *command, limit=20):
        """Runs a command in the namespace of `where`. Returns its exit status and output."""
        done = subprocess.run(
            ["ip", "netns", "exec", self.namespace(where), *command],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            timeout=limit, check=False, text=True, errors="replace",
        )
        return done.returncode, done.stdout

    def do(self, *command):
        """Runs a command of scripts/natlab.sh on this lab. Returns its output."""
        return subprocess.run(
            [self.script, "--lab", self.name, *command],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=True, text=True,
        ).stdout

    def counters(self):
        """Packet counters by namespace, table and name."""
        lines = map(json.loads, self.do("counters").splitlines())
        return {(line["where"], line["table"], line["counter"]): line["packets"] for line in lines}


def receive(sock, limit):
    """The next datagram and its sender, or None after `limit` seconds."""
    until = time.monotonic() + limit
    while True:
        left = until - time.monotonic()
        if left <= 0 or not select.select([sock], [], [], left)[0]:
            return None
        try:
            return sock.recvfrom(2048)
        except ConnectionError:
            # An ICMP error for an earlier datagram.
            continue
