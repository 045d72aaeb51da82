"""Cases with domain names: bootnodes that other programs reach, broken name servers, and what `doctor` says."""

import select
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from network import Lab, until

from nat.internet import BLACK_HOLE, BOOT, Site
from nat.name_server import AAAA, CNAME, SAME_NAME, SERVER_FAILURE, TRUNCATED, TXT, A, Name, NameServer, Query, record
from nat.world import Node, Scene, new_peer

# Seconds until a new node must have a block and an overlay peer. The SDK waits 10 s for a silent address.
JOINED = 30
# Seconds until `doctor` must know why addresses fail.
DIAGNOSED = 40


def valid_record(query: Query) -> bytes:
    """A record of the wanted type, whose address does not answer."""
    data = {A: socket.inet_aton(BLACK_HOLE), AAAA: socket.inet_pton(socket.AF_INET6, "2a00:250::1")}
    return record(query.type, data.get(query.type, b"\x08dnsaddr="))


# Replies that name servers should not give, by the first label of their name.
BROKEN_REPLIES: dict[str, Callable[[Query], bytes | None]] = {
    "additional": lambda query: query.reply([], (valid_record(query),)),
    "other-type": lambda query: query.reply([record(A if query.type == TXT else TXT, b"\x03abc")]),
    "other-name": lambda query: query.reply([b"\x01x\0" + valid_record(query)[len(SAME_NAME) :]]),
    "alias-loop": lambda query: query.reply([record(CNAME, SAME_NAME)]),
    "pointer-loop": lambda query: query.reply([record(A, bytes(4), bytes([0xC0, 12 + len(query.question)]))]),
    "no-data": lambda query: query.reply([record(query.type, b"")]),
    "cut-off": lambda query: query.reply([valid_record(query)])[:-3],
    "truncated": lambda query: query.reply([], flags=TRUNCATED),
    "failure": lambda query: query.reply([], flags=SERVER_FAILURE),
    "many": lambda query: query.reply([valid_record(query)] * 40),
    "noise": lambda query: query.id + bytes(range(128, 256)),
    "silent": lambda _: None,
}


class NamedScene(Scene):
    """A scene with a name server, and the site of the node under test."""

    def __init__(self, lab: Lab, kind: str) -> None:
        super().__init__(lab)
        self.dns = NameServer(self)
        self.tested = self.site(kind)

    def joins(self, bootnode: str) -> str:
        """Starts a node that knows only an address of `dc`. It must get blocks and overlay peers."""
        node = Node(self, self.tested, f"--bootnodes {bootnode}/p2p/{self.dc.peer}")
        until("a block", node.best, JOINED)
        blocks = node.age()
        return f"a block after {blocks:.1f} s, an overlay peer after {node.join().age():.1f} s"

    def joins_by_name(self, name: Name, domain: str = "dc.example") -> str:
        """The address is as `network found` writes it into a chain specification."""
        self.dns.names[domain] = name
        return self.joins(f"/dns/{domain}/tcp/30333")


def dead_neighbours(site: Site, count: int) -> list[str]:
    """Silent addresses that the system's resolver puts first, since they resemble the site's own (RFC 6724)."""
    site.internet.router.ip(f"route add local 11.{site.number}.9.0/24 dev lo")
    return [f"11.{site.number}.9.{host + 1}" for host in range(count)]


def ipv6_only(lab: Lab) -> str:
    scene = NamedScene(lab, "ipv6")
    return scene.joins_by_name(Name([scene.dc.site.address, scene.dc.site.ipv6]))


def nat64(lab: Lab) -> str:
    """The node has IPv6 alone, and the name IPv4 alone."""
    scene = NamedScene(lab, "ipv6")
    scene.start_nat64()
    scene.dns.dns64_clients.add(scene.tested.ipv6)
    return scene.joins_by_name(Name([scene.dc.site.address]))


def first_dead(lab: Lab) -> str:
    scene = NamedScene(lab, "open")
    return scene.joins_by_name(Name([*dead_neighbours(scene.tested, 1), scene.dc.site.address]))


def ipv4_dead(lab: Lab) -> str:
    scene = NamedScene(lab, "dual_stack")
    return scene.joins_by_name(Name([BLACK_HOLE, scene.dc.site.ipv6]))


def underscore(lab: Lab) -> str:
    scene = NamedScene(lab, "cloud")
    return scene.joins_by_name(Name([scene.dc.site.address]), "club_node_1.example")


def slow_server(lab: Lab) -> str:
    scene = NamedScene(lab, "cloud")
    return scene.joins_by_name(Name([scene.dc.site.address], delay=4))


def dnsaddr(lab: Lab) -> str:
    scene = NamedScene(lab, "cloud")
    scene.dns.names["dc.example"] = Name([scene.dc.site.address])
    scene.dns.names["_dnsaddr.list.example"] = Name(texts=[f"dnsaddr=/dns4/dc.example/tcp/30333/p2p/{scene.dc.peer}"])
    return scene.joins("/dnsaddr/list.example")


def last_alive(lab: Lab) -> str:
    """The overlay's bootnode is the last of seven addresses. Tried in turn, they would take 30 s."""
    scene = NamedScene(lab, "open")
    dead = dead_neighbours(scene.tested, 6)
    scene.dns.names["seven.example"] = Name([*dead, BOOT])
    assert scene.tested.run("getent", "ahostsv4", "seven.example").split()[0] in dead, "no dead one is first"

    node = Node(scene, scene.tested, f"--overlay-bootnodes /dns/seven.example/udp/9000/quic-v1/p2p/{scene.boot.peer}")
    until("an overlay peer", node.overlay_peers, 4.5)
    return f"an overlay peer after {node.age():.1f} s"


def moved(lab: Lab) -> str:
    """The bootnode's name leads to a dead address at first."""
    scene = NamedScene(lab, "cloud")
    scene.dns.names["moved.example"] = Name([BLACK_HOLE])
    node = Node(scene, scene.tested, f"--bootnodes /dns/moved.example/tcp/30333/p2p/{scene.dc.peer}")
    until("doctor to name the dead address", lambda: BLACK_HOLE in str(node.finding("block_dials")), DIAGNOSED)

    scene.dns.names["moved.example"] = Name([scene.dc.site.address])
    changed = time.monotonic()
    until("a block", node.best, JOINED)
    seconds = time.monotonic() - changed
    until("doctor to forget the old address", lambda: not node.finding("block_dials"), JOINED)
    return f"a block {seconds:.1f} s after the change"


def broken_replies(lab: Lab) -> str:
    """Each broken reply reaches each part that resolves names, and the validator gets them from a peer."""
    scene = NamedScene(lab, "dual_stack")
    names = [f"{label}.broken.example" for label in BROKEN_REPLIES]
    options = scene.bootnodes
    for name, reply in zip(names, BROKEN_REPLIES.values(), strict=True):
        scene.dns.names[name] = scene.dns.names[f"_dnsaddr.{name}"] = Name(broken=reply)
        absent = new_peer()
        options += f" --overlay-public-addr /dns4/{name}/udp/9000/quic-v1"
        for address in (f"/dns4/{name}/tcp/1", f"/dns6/{name}/tcp/1", f"/dnsaddr/{name}"):
            options += f" --bootnodes {address}/p2p/{absent} --overlay-bootnodes {address}/p2p/{absent}"
    settings = f"overlay.nat.turn = {{ servers = {[f'turn:{name}' for name in names[:4]]}, enabled = 'always' }}\n"
    node = Node(scene, scene.tested, options, settings)

    def connects(name: str) -> bool:
        return "result" in scene.dc.answer("p2p_v1_connect", f"/dns4/{name}/tcp/9000/p2p/{new_peer()}")

    with ThreadPoolExecutor(len(names)) as threads:
        assert not any(threads.map(connects, names)), "a broken name has led to a peer"
    wanted = {*names, *(f"_dnsaddr.{name}" for name in names)}
    until("a query for each name", lambda: wanted <= set(scene.dns.queries), JOINED)
    until("a block", node.best, JOINED)
    for each in (node, scene.dc, scene.boot):
        assert each.overlay_peers() and not each.has_logged("panicked"), f"{each.name} has lost its overlay"
    return f"{len(names)} kinds of replies to {sum(scene.dns.queries[name] for name in wanted)} queries did no harm"


def of_peers(lab: Lab) -> str:
    """Names from peers lead to no private address, and a flood of silent ones takes few threads."""
    scene = NamedScene(lab, "open")
    node = scene.start(scene.tested)
    scene.dns.names["private.example"] = Name(["127.0.0.1"])
    private = scene.tested.udp("127.0.0.1", 4000)
    node.answer("p2p_v1_connect", f"/dns/private.example/udp/4000/quic-v1/p2p/{new_peer()}")
    assert scene.dns.queries["private.example"], "the name was not resolved"
    assert not select.select([private], [], [], 0)[0], "a private address was dialled"

    flood = [f"flood-{number}.example" for number in range(60)]
    scene.dns.names.update(dict.fromkeys(flood, Name(broken=BROKEN_REPLIES["silent"])))
    with ThreadPoolExecutor(20) as threads:
        threads.map(lambda name: node.answer("p2p_v1_connect", f"/dns4/{name}/tcp/1"), flood)
    asked = sum(name in scene.dns.queries for name in flood)
    assert 0 < asked <= 8, f"{asked} silent names were looked up at a time"
    assert node.overlay_peers() and node.rpc("system_health")["peers"], "the node has lost its peers"
    return f"{asked} of {len(flood)} silent names were looked up"


def diagnosis(lab: Lab) -> str:
    """No bootnode works, each for another reason."""
    scene = NamedScene(lab, "open")
    dc = scene.dc.site
    scene.dns.names["dead.example"] = Name([BLACK_HOLE, dc.ipv6])
    scene.dns.names["broken.example"] = Name(broken=BROKEN_REPLIES["failure"])
    options = "--overlay-public-addr /dns/unknown.example/tcp/9000"
    expected = {"own_name": ["/dns/unknown.example/tcp/9000 (the name has no address)"]}
    for check, option, port, wrong_peer in (
        ("block_dials", "--bootnodes", 30333, "the port is open, but gives no peer"),
        ("overlay_dials", "--overlay-bootnodes", 9000, "a node with another PeerId answers"),
    ):
        reasons = {
            f"/dns/unknown.example/tcp/{port}": " (the name has no address)",
            f"/dns/broken.example/tcp/{port}": " (no name server answers)",
            f"/dns4/dead.example/tcp/{port}": f" at /ip4/{BLACK_HOLE}/tcp/{port} (no answer)",
            f"/dns6/dead.example/tcp/{port}": f" at /ip6/{dc.ipv6}/tcp/{port} (no route)",
            f"/ip4/{dc.address}/tcp/1": " (connection refused)",
            f"/ip4/{dc.address}/tcp/{port}": f" ({wrong_peer})",
        }
        expected[check] = [address + reason for address, reason in reasons.items()]
        options += "".join(f" {option} {address}/p2p/{new_peer()}" for address in reasons)

    node = Node(scene, scene.tested, options)
    for check, texts in expected.items():
        until(f"doctor to report {texts}", partial(names_all, node, check, texts), DIAGNOSED)
    return str(node.finding("block_dials")["says"])


def names_all(node: Node, check: str, texts: list[str]) -> bool:
    found = node.finding(check)
    return found.get("verdict") == "warning" and all(text in found["says"] for text in texts)


JOINING = [ipv6_only, nat64, first_dead, ipv4_dead, dnsaddr, underscore, slow_server, last_alive, moved]
CASES = [*JOINING, broken_replies, of_peers, diagnosis]
