"""Cases of gossip between real nodes: a large message on slow lines, a cut, and a chain with released nodes."""

import os
import re
import time
from dataclasses import replace
from itertools import combinations
from typing import Any

from network import MIB, Lab, Line, require, until
from results import Result
from sending import RELEASES, released_program
from servers import Node

LINE = Line(20, 40)
NODES = 5

# Time after its start in which an unbound node gains the right to send 1 MiB, in seconds.
BURST_SECONDS = 21

# Small messages that are timed, and the seconds between two of them.
SMALL_MESSAGES = 10
SMALL_GAP = 0.1

CUT_SECONDS = 30


def publish(node: Node, topic: str, payload: bytes) -> None:
    node.rpc("p2p_v1_publish", topic, f"0x{payload.hex()}")


def on_topic(node: Node, name: str, topic: str) -> float:
    """A metric of gossip for one topic."""
    pattern = rf'^nsn_p2p_gossipsub_{name}\{{.*topic="{topic}".*\}} (\S+)$'
    return sum(map(float, re.findall(pattern, node.metrics(), re.MULTILINE)))


def wait_for(readers: list[Node], topic: str, count: int) -> list[float]:
    """Waits until each node has accepted so many messages. Returns the sum of their delays at each, in seconds."""
    until(topic, lambda: all(on_topic(it, "propagation_seconds_count", topic) >= count for it in readers))
    return [on_topic(it, "propagation_seconds_sum", topic) for it in readers]


def wait_for_meshes(nodes: list[Node]) -> None:
    until("the meshes", lambda: all(on_topic(node, "mesh_size", "tasks") for node in nodes))
    time.sleep(BURST_SECONDS)


def small_delay(author: Node, readers: list[Node], topic: str) -> float:
    """The mean delay of small messages at the slowest reader, in seconds."""
    for _ in range(SMALL_MESSAGES):
        publish(author, topic, b"small")
        time.sleep(SMALL_GAP)
    return max(wait_for(readers, topic, SMALL_MESSAGES)) / SMALL_MESSAGES


def cut(author: Node, victim: Node, nodes: list[Node]) -> list[Result]:
    """Cuts a node off while another publishes five messages a second."""
    starts = [node.rpc("p2p_v1_messages", "challenges")["next"] for node in nodes]
    sent = [number.to_bytes(2, "big") for number in range(5 * CUT_SECONDS)]
    victim.host.set_line(replace(LINE, loss_percent=100))
    for payload in sent:
        publish(author, "challenges", payload)
        time.sleep(CUT_SECONDS / len(sent))
    victim.host.set_line(LINE)

    returned = time.monotonic()
    wait_for([victim], "challenges", len(sent))
    took = time.monotonic() - returned
    wanted = sorted(f"0x{payload.hex()}" for payload in sent)
    wrong = 0
    for node, start in zip(nodes, starts, strict=True):
        page: dict[str, Any] = node.rpc("p2p_v1_messages", "challenges", {"after": start, "own": True})
        wrong += page["gap"] or sorted(it["payload"] for it in page["messages"]) != wanted
    return [
        Result("cut.wrong", wrong, "readers with a gap, a loss or a repeat", at_most=0, in_each_run=True),
        Result("cut.caught_up", took, "s after the cut"),
    ]


def slow_lines(transport: str, lab: Lab) -> list[Result]:
    """Five nodes, the last of them behind a NAT."""
    author = Node(lab.host(LINE), "--relay", transport=transport)
    hosts = [*(lab.host(LINE) for _ in range(NODES - 2)), lab.home_host(LINE)]
    readers = [Node(host, "--relay", author, transport=transport) for host in hosts]
    nodes = [author, *readers]
    wait_for_meshes(nodes)
    alone = small_delay(author, readers, "recipes")

    sent_before = sum(node.host.traffic().sent for node in nodes)
    publish(author, "tasks", os.urandom(MIB))
    beside = small_delay(author, readers, "attestations")
    delays = wait_for(readers, "tasks", 1)
    sent = sum(node.host.traffic().sent for node in nodes) - sent_before
    return [
        Result("large", max(delays), "s for 1 MiB", at_most=4),
        Result("copies", sent / MIB / len(readers), "x the payload", at_most=1.3),
        Result("small_beside", beside, "s", detail={"alone": alone}),
        *cut(author, readers[-1], nodes),
    ]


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
