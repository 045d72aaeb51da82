"""Cases with a firewall that passes only QUIC's handshake, or no UDP at all."""

import time
from functools import partial

from matrix import Node
from uplink import expect, finding, get

from .scene import Case, Scene, overlay_peers

MESSAGES = 60
# Seconds until a new node must take part in gossip, and until the messages must have arrived.
JOINED = 20
ARRIVED = 10
# Seconds until both peers must be back on QUIC. The first trials follow 30 and 60 s apart.
BACK_ON_QUIC = 120


def count_messages(node: Node, prefix: bytes) -> int:
    return len(node.rpc("p2p_v1_messages", "tasks", {"prefix": f"0x{prefix.hex()}"})["messages"])


def pass_messages(sender: Node, receiver: Node) -> None:
    prefix = f"{sender.where}>{receiver.where}/".encode()
    for number in range(MESSAGES):
        sender.rpc("p2p_v1_publish", "tasks", f"0x{prefix.hex()}{number:02x}")
        time.sleep(0.05)
    receiver.wait(f"lacked messages of {sender.where}", ARRIVED, lambda: count_messages(receiver, prefix) == MESSAGES)


def works_over_tcp(scene: Scene, where: str) -> Node:
    """Starts a relay, whose gossip, directory and shards must work without a fault of any peer."""
    content, digest, _ = scene.world.publish(scene.dc)
    node = scene.start(where, "--relay", *scene.world.bootnodes())
    node.wait("found no provider", JOINED, lambda: node.rpc("content_v1_findProviders", content, 20))
    get(node, content, digest, "--from", f"/ip4/127.0.0.1/udp/9003/quic-v1/p2p/{node.peer}")
    pass_messages(scene.dc, node)
    pass_messages(node, scene.dc)

    for peer in (scene.dc, scene.world.boot):
        breaker = node.rpc("p2p_v1_peer", peer.peer)["breaker"]
        expect(breaker is None, f"{peer.where} is blamed: {breaker}")
    expect(not node.last_log_match("fetch from source failed"), "the source of the film is blamed")
    return node


def summary(node: Node) -> str:
    return f"{MESSAGES} messages each way, a lookup and a film within {time.monotonic() - node.started:.0f} s"


def handshake_only(scene: Scene, where: str, direction: str) -> str:
    scene.lab.do("filter-quic", where, direction)
    node = works_over_tcp(scene, where)
    expect(scene.lab.counters()[f"{where}.nat", "quic_filter", "dropped"], "the filter had no effect")
    expect("carry no data" in finding(node, "udp").get("says", ""), "doctor does not name the filter")
    return summary(node)


def no_udp(scene: Scene, where: str) -> str:
    return summary(works_over_tcp(scene, where))


def filter_lifted(scene: Scene, where: str) -> str:
    scene.lab.do("filter-quic", where, "both")
    node = works_over_tcp(scene, where)
    scene.lab.do("filter-quic", where, "off")
    lifted = time.monotonic()

    def is_on_quic() -> bool:
        over_tcp = scene.lab.run(where, "ss", "-Htn", "state", "established", "dport", "=", ":9000")[1]
        return not over_tcp and overlay_peers(node) >= 2 and not node.rpc("p2p_v1_natStatus")["is_quic_filtered"]

    node.wait("did not return to QUIC", BACK_ON_QUIC, is_on_quic)
    return f"back on QUIC after {time.monotonic() - lifted:.0f} s"


CASES = {
    "handshake_only": Case("port_restricted", partial(handshake_only, direction="both")),
    "handshake_only_out": Case("port_restricted", partial(handshake_only, direction="out")),
    "no_udp": Case("udp_blocked", no_udp),
    "filter_lifted": Case("port_restricted", filter_lifted),
}
