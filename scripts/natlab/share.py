"""Tests how a node without a configured rate shares an uplink of 20 Mbit/s.

Run by `scripts/natlab.sh share`. `home` is a super-node and one of two validators. Ten viewers, each in
a network of its own, play a film of 1 Mbit/s over HTTP. A greedy one downloads with 50 connections,
over HTTP or over QUIC with a key for each. It begins first, or when the viewers play already.
"""

import argparse
import http.client
import socket
import statistics
import sys
import threading
import time

from lab import BOOT, Lab, receive, say
from matrix import JOIN_LIMIT, Failed, Node, stop, world_of
from uplink import FILM_BYTES, best_block, validator

LINE_KBIT = 20_000
VIEWERS = 10
CONNECTIONS = 50
# Bytes per second of the film.
FILM_RATE = 125_000
# Seconds of film that a viewer has before it plays, and that it reads ahead at most.
FIRST_BUFFER = 2
MAX_BUFFER = 8
# Seconds between the start of one side and that of the other, and for which both run.
HEAD_START = 8
DURATION = 30
# Limits: the seconds until a viewer plays, the median round-trip time through the line in ms, and the least
# use of the line in percent.
MAX_START = 4
MAX_RTT = 40
MIN_USE = 75
HTTP_PORT = 9080

ROUNDS = ("http", "quic", "http_late", "quic_late")


class Round:
    """Clients that run until `over` is set."""

    def __init__(self, lab, home, content):
        self.lab, self.home, self.content = lab, home, content
        self.address = lab.sites()["home"].address
        self.over, self.threads, self.downloads = threading.Event(), [], []
        self.stalls, self.first, self.rtts = {}, {}, []

    def spawn(self, work, *arguments):
        self.threads.append(threading.Thread(target=work, args=arguments, daemon=True))
        self.threads[-1].start()

    def request(self, sock):
        # Small, so that the system does not read ahead for a viewer.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * 1024)
        sock.settimeout(20)
        sock.connect((self.address, HTTP_PORT))
        connection = http.client.HTTPConnection(self.address, HTTP_PORT)
        connection.sock = sock
        connection.request("GET", f"/v1/content/{self.content}")
        return connection.getresponse()

    def play(self, where):
        """Plays the film. Stores the seconds until it began, and those for which it stalled."""
        start, received, began = time.monotonic(), 0, None
        self.stalls[where] = float("inf")
        with self.lab.tcp(where) as sock, self.request(sock) as response:
            stalled = 0
            while not self.over.is_set() and (piece := response.read1(16 * 1024)):
                now = time.monotonic()
                played = 0 if began is None else now - began - stalled
                stalled += max(0, played - received / FILM_RATE)
                received += len(piece)
                if began is None and received >= FIRST_BUFFER * FILM_RATE:
                    began, self.first[where] = now, now - start
                time.sleep(max(0, received / FILM_RATE - played - MAX_BUFFER))
        if began is not None and self.over.is_set():
            self.stalls[where] = stalled

    def download(self):
        with self.lab.tcp("greedy") as sock, self.request(sock) as response:
            while not self.over.is_set() and response.read1(64 * 1024):
                pass

    def start_viewers(self):
        for number in range(VIEWERS):
            self.spawn(self.play, f"viewer{number}")

    def start_greedy(self, is_quic):
        source = f"/ip4/{self.address}/udp/9003/quic-v1/p2p/{self.home.peer}"
        for _ in range(CONNECTIONS):
            if is_quic:
                target = f"{self.home.folder}/greedy-{self.home.world.next_number()}"
                command = ("content", "get", self.content, "--from", source, "-o", target)
                self.downloads.append(self.home.client(*command, where="greedy"))
            else:
                self.spawn(self.download)

    def ping(self):
        """Measures the time that a datagram from `home` takes through the line."""
        with self.lab.udp("home") as near, self.lab.udp("boot", BOOT) as far:
            while not self.over.wait(0.1):
                start = time.monotonic()
                near.sendto(b"ping", far.getsockname())
                receive(far, 1)
                self.rtts.append((time.monotonic() - start) * 1000)

    def end(self):
        self.over.set()
        running = sum(download.poll() is None for download in self.downloads)
        for download in self.downloads:
            download.kill()
            download.communicate()
        for thread in self.threads:
            thread.join()
        return running


def sent_bytes(lab):
    return int(lab.run("home", "cat", "/sys/class/net/eth0/statistics/tx_bytes")[1])


def slot_of(node, number):
    """The slot of a block, from its Aura digest."""
    header = node.rpc("chain_getHeader", node.rpc("chain_getBlockHash", number))
    digest = next(log for log in header["digest"]["logs"] if log.startswith("0x0661757261"))
    return int.from_bytes(bytes.fromhex(digest[-16:]), "little")


def measure(name, lab, home, dc, content):
    """Runs one round. Returns its figures as text, and whether they are within the limits."""
    clients, first_block = Round(lab, home, content), best_block(dc)
    sides = [lambda: clients.start_greedy(name.startswith("quic")), clients.start_viewers]
    if name.endswith("late"):
        sides.reverse()
    sides[0]()
    time.sleep(HEAD_START)
    sides[1]()
    clients.spawn(clients.ping)
    before, start = sent_bytes(lab), time.monotonic()
    time.sleep(DURATION)
    use = (sent_bytes(lab) - before) * 8 / (time.monotonic() - start) / LINE_KBIT / 10
    running = clients.end()
    last_block = best_block(dc)
    missed = slot_of(dc, last_block) - slot_of(dc, first_block) - (last_block - first_block)
    stalled, rtt = max(clients.stalls.values()), statistics.median(clients.rtts)
    slowest = max(clients.first.values(), default=0)
    text = (
        f"longest stall {stalled:.1f} s, slowest start {slowest:.1f} s, "
        f"line used to {use:.0f} %, delay {rtt:.0f} ms, {missed} slots missed beside {last_block - first_block} blocks"
    )
    if clients.downloads:
        text += f", {running} downloads running"
    is_shared = stalled == 0 and slowest <= MAX_START and rtt <= MAX_RTT and use >= MIN_USE
    return text, is_shared and missed == 0 and last_block > first_block


def parse(arguments):
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh share", add_help=False)
    parser.add_argument("rounds", nargs="*", metavar="ROUND")
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args(arguments)
    if not set(options.rounds) <= set(ROUNDS):
        parser.error(f"the rounds are: {' '.join(ROUNDS)}")
    return options


def main():
    if sys.argv[1:2] == ["--check"]:
        parse(sys.argv[2:])
        print(*(f"{name}=open" for name in ("home", "dc", "greedy", *(f"viewer{n}" for n in range(VIEWERS)))))
        return
    lab, options = Lab(sys.argv[1], sys.argv[2]), parse(sys.argv[3:])
    nodes, failed = [], 0
    with world_of(lab, options.keep, turn=False, stun=(), preset="local") as world:
        try:
            world.start_boot(nodes)
            dc = Node(world, "dc", *validator("alice"), *world.bootnodes())
            serving = ("--super-node", "--http-listen-addr", f"0.0.0.0:{HTTP_PORT}")
            home = Node(world, "home", *validator("bob"), *serving, *world.bootnodes())
            nodes += [dc, home]
            dc.join()
            home.join()
            content, _, _ = world.publish(home, FILM_BYTES)
            dc.wait("finalised no block", 2 * JOIN_LIMIT, lambda: dc.rpc("chain_getFinalizedHead") != dc.rpc("chain_getBlockHash", 0))
            lab.do("rate", "home", str(LINE_KBIT))
            for name in options.rounds or ROUNDS:
                text, is_good = measure(name, lab, home, dc, content)
                print(f"{'' if is_good else 'FAILED: '}{name}: {text}", flush=True)
                failed += not is_good
        except Failed as failure:
            say(f"FAILED: {failure}")
            failed += 1
        stop(nodes)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
