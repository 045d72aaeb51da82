"""Cases with a firewall that passes only QUIC's handshake, or no UDP at all."""

import time

from network import Lab, until

from nat import rules
from nat.internet import Site
from nat.world import Node, Scene

MESSAGES = 60
# Seconds until a new node must take part in gossip, and until the messages must have arrived.
JOINED = 20
ARRIVED = 10
# Seconds until both peers must be back on QUIC. The first trials follow 30 and 60 s apart.
BACK_ON_QUIC = 120


def pass_messages(sender: Node, receiver: Node) -> None:
    prefix = f"0x{f'{sender.name}/'.encode().hex()}"
    for number in range(MESSAGES):
        sender.rpc("p2p_v1_publish", "tasks", f"{prefix}{number:02x}")
        time.sleep(0.05)

    def has_all() -> bool:
        return len(receiver.rpc("p2p_v1_messages", "tasks", {"prefix": prefix})["messages"]) == MESSAGES

    until(f"the messages of {sender.name}", has_all, ARRIVED)


def works_over_tcp(scene: Scene, site: Site) -> Node:
    """Starts a relay, whose gossip, directory and shards must work without a fault of any peer."""
    film = scene.dc.publish_new()
    node = Node(scene, site, f"--relay {scene.bootnodes}")
    until("a provider", lambda: node.rpc("content_v1_findProviders", film.id, 20), JOINED)
    node.get(film, node.own_source)
    pass_messages(scene.dc, node)
    pass_messages(node, scene.dc)

    for peer in (scene.dc, scene.boot):
        breaker = node.rpc("p2p_v1_peer", peer.peer)["breaker"]
        assert breaker is None, f"{peer.name} is blamed: {breaker}"
    assert not node.has_logged("fetch from source failed"), "the source of the film is blamed"
    return node


def summary(node: Node) -> str:
    return f"{MESSAGES} messages each way, a lookup and a film within {node.age():.0f} s"


def behind_filter(lab: Lab, direction: str = "") -> Node:
    scene = Scene(lab)
    site = scene.site("port_restricted")
    site.edge.run("nft", rules.QUIC_FILTER.format(direction=direction))
    node = works_over_tcp(scene, site)
    assert site.edge.counted("dropped"), "the filter had no effect"
    assert "carry no data" in node.finding("udp").get("says", ""), "doctor does not name the filter"
    return node


def handshake_only(lab: Lab) -> str:
    return summary(behind_filter(lab))


def outgoing(lab: Lab) -> str:
    return summary(behind_filter(lab, "oifname wan"))


def no_udp(lab: Lab) -> str:
    scene = Scene(lab)
    return summary(works_over_tcp(scene, scene.site("udp_blocked")))


def lifted(lab: Lab) -> str:
    node = behind_filter(lab)
    node.site.edge.run("nft", "delete table inet quic_filter")
    began = time.monotonic()

    def is_on_quic() -> bool:
        over_tcp = node.site.run("ss", "-Htn", "state", "established", "dport", "=", ":9000")
        return not over_tcp and node.overlay_peers() >= 2 and not node.nat_status()["is_quic_filtered"]

    until("the return to QUIC", is_on_quic, BACK_ON_QUIC)
    return f"back on QUIC after {time.monotonic() - began:.0f} s"


CASES = [handshake_only, outgoing, no_udp, lifted]
