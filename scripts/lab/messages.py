"""Cases of gossip between real nodes: large messages and faults on slow lines, a circuit, and released nodes."""

import os
import re
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import combinations
from signal import Signals

from network import MIB, Lab, Line, require, until
from results import Result
from sending import CHAIN, RELEASES, VALIDATOR, key_file, released_program
from servers import Node

LINE = Line(20, 40)
NODES = 5

# Time in which a node gains the right to send its largest message, in seconds.
BURST_SECONDS = 21

# Seconds between two small messages that are timed.
SMALL_GAP = 0.1

FAULT_SECONDS = 30
MESSAGES_A_SECOND = 30


def publish(node: Node, topic: str, payload: bytes) -> None:
    node.rpc("p2p_v1_publish", topic, f"0x{payload.hex()}")


def on_topic(node: Node, name: str, topic: str) -> float:
    """A metric of gossip for one topic."""
    pattern = rf'^nsn_p2p_gossipsub_{name}\{{.*topic="{topic}".*\}} (\S+)$'
    return sum(map(float, re.findall(pattern, node.metrics(), re.MULTILINE)))


def wait_for(readers: list[Node], topic: str, count: float) -> list[float]:
    """Waits until each node has accepted so many messages. Returns the sum of their delays at each, in seconds."""
    until(topic, lambda: all(on_topic(it, "propagation_seconds_count", topic) >= count for it in readers))
    return [on_topic(it, "propagation_seconds_sum", topic) for it in readers]


def wait_for_meshes(nodes: list[Node]) -> None:
    until("the meshes", lambda: all(on_topic(node, "mesh_size", "tasks") for node in nodes))
    time.sleep(BURST_SECONDS)


def small_delay(author: Node, readers: list[Node], topic: str, count: int) -> float:
    """The mean delay of small messages at the slowest reader, in seconds. The topic must be unused."""
    for _ in range(count):
        publish(author, topic, b"small")
        time.sleep(SMALL_GAP)
    return max(wait_for(readers, topic, count)) / count


def large(author: Node, readers: list[Node], mib: int, topic: str, small_topic: str, seconds: float) -> list[Result]:
    """Sends a large message, and from the same node small ones while it is on its way."""
    nodes = [author, *readers]
    sent_before = sum(node.host.traffic().sent for node in nodes)
    publish(author, topic, b"large" + os.urandom(mib * MIB - len(b"large")))
    small = small_delay(author, readers, small_topic, max(10, 4 * mib))
    delays = wait_for(readers, topic, 1)
    sent = sum(node.host.traffic().sent for node in nodes) - sent_before
    return [
        Result(f"{mib}mib", max(delays), "s at the last reader", at_most=seconds),
        Result(f"{mib}mib.copies", sent / (mib * MIB) / len(readers), "x the payload", at_most=1.3),
        Result(f"{mib}mib.small", small, "s"),
    ]


class Reader:
    """A program that reads the pages of a node, and keeps its position."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.position: str | None = None
        self.payloads: list[str] = []
        self.has_gap = False
        self.read()
        self.payloads.clear()

    def read(self) -> int:
        """Reads until a page is empty, and returns the number of all messages so far."""
        while True:
            page = self.node.rpc("p2p_v1_messages", "challenges", {"after": self.position, "own": True})
            self.position = page["next"]
            self.has_gap |= page["gap"]
            self.payloads += [message["payload"] for message in page["messages"]]
            if not page["messages"]:
                return len(self.payloads)


def fault(name: str, nodes: list[Node], begin: Callable[[], object], end: Callable[[], object]) -> list[Result]:
    """The first node publishes before and during a fault of the last."""
    readers = [Reader(node) for node in nodes]
    sent: list[str] = []

    def publish_for(seconds: int) -> None:
        began = time.monotonic()
        for number in range(seconds * MESSAGES_A_SECOND):
            time.sleep(max(0, began + number / MESSAGES_A_SECOND - time.monotonic()))
            payload = f"{name} {len(sent)}".encode()
            publish(nodes[0], "challenges", payload)
            sent.append(f"0x{payload.hex()}")

    # The last reader is behind when the fault begins.
    publish_for(1)
    readers[-1].read()
    publish_for(1)
    begin()
    publish_for(FAULT_SECONDS)
    end()

    ended = time.monotonic()
    until("all messages", lambda: readers[-1].read() >= len(sent))
    took = time.monotonic() - ended
    time.sleep(5)
    wrong = sum(it.read() != len(sent) or set(it.payloads) != set(sent) for it in readers)
    gaps = sum(reader.has_gap for reader in readers)
    return [
        Result(f"{name}.wrong", wrong, "readers with a loss or a repeat", at_most=0, in_each_run=True),
        # A restart always gives a gap.
        Result(f"{name}.gaps", gaps, "readers", at_most=int(name == "restart"), in_each_run=True),
        Result(f"{name}.caught_up", took, "s after its end"),
    ]


def slow_lines(transport: str, lab: Lab) -> list[Result]:
    """Five nodes. The first is bound to an account, and the last is behind a NAT."""
    author = Node(lab.host(LINE), f"{VALIDATOR} --rpc-max-request-size 34", transport=transport)
    hosts = [*(lab.host(LINE) for _ in range(NODES - 2)), lab.home_host(LINE)]
    readers = [Node(host, f"{CHAIN} --relay", author, transport=transport) for host in hosts]
    nodes = [author, *readers]
    author.command(f"peer bind --key-file {key_file(author.host, 'Bob')}")
    wait_for_meshes(nodes)

    last = readers[-1]
    cut_off = replace(LINE, loss_percent=100)
    return [
        Result("small", small_delay(author, readers, "recipes", 10), "s"),
        *large(author, readers, 1, "tasks", "attestations", seconds=4),
        *large(author, readers, 16, "video", "challenges", seconds=14),
        *fault("cut", nodes, lambda: last.host.set_line(cut_off), lambda: last.host.set_line(LINE)),
        *fault("restart", nodes, lambda: last.stop(Signals.SIGKILL), last.start),
    ]


def circuit(lab: Lab) -> list[Result]:
    """Two nodes that reach each other only through a circuit relay, which takes no large message itself."""
    relay = Node(lab.host(LINE), "--relay", settings="overlay.gossip.control_max_payload = 1000")
    hosts = [lab.host(LINE), lab.host(LINE)]
    lab.separate(*hosts)
    author, reader = (Node(host, "--relay", relay, 'overlay.nat.relay.client.enabled = "always"') for host in hosts)
    reservations = until("a reservation", lambda: reader.rpc("p2p_v1_natStatus")["reservations"])
    author.rpc("p2p_v1_connect", reservations[0]["address"])
    wait_for_meshes([author, reader])

    publish(author, "tasks", os.urandom(MIB))
    delays = wait_for([reader], "tasks", 1)
    require(relay.metric("nsn_p2p_nat_relay_bytes_total") > MIB, "the message has passed no circuit")
    return [Result("1mib", max(delays), "s")]


def released_chain(lab: Lab) -> list[Result]:
    """A released, a new, a released and a new node, each of which reaches only the next."""
    old = released_program(RELEASES[-1])
    chain = lab.folder / "chain.json"
    chain.write_text(lab.router.run(old, "export-chain-spec", "--chain", "dev"))
    hosts = [lab.host(LINE) for _ in range(4)]
    for (first, one), (second, other) in combinations(enumerate(hosts), 2):
        if second - first > 1:
            lab.separate(one, other)

    nodes: list[Node] = []
    for host, program in zip(hosts, (old, "", old, ""), strict=True):
        settings = "overlay.nat.relay.server.enabled = false"
        nodes.append(Node(host, f"--chain {chain} --relay", nodes[-1] if nodes else None, settings, program))
    wait_for_meshes(nodes)
    require([node.metric("nsn_p2p_connected_peers") for node in nodes] == [1, 2, 2, 1], "the nodes form no chain")

    publish(nodes[0], "tasks", os.urandom(MIB))
    wait_for(nodes[1:], "tasks", 1)
    publish(nodes[-1], "recipes", os.urandom(MIB))
    wait_for(nodes[:-1], "recipes", 1)
    refused = sum(node.metric("nsn_p2p_gossipsub_messages_refused_total") for node in nodes)
    faults = sum(node.metric("nsn_p2p_gossipsub_ledger_entries") for node in nodes)
    return [Result("punished", refused + faults, "refusals and faults", at_most=0, in_each_run=True)]
