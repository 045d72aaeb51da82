"""Cases with domain names: bootnodes that other programs reach, broken name servers, and what `doctor` says."""

import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from lab import BOOT
from matrix import Node
from name_server import AAAA, CNAME, SAME_NAME, SERVER_FAILURE, TRUNCATED, TXT, A, Name, Query, record
from uplink import best_block, expect, finding

from .scene import Case, Scene, block_peers, overlay_peers

# Seconds until a new node must have a block and an overlay peer. The SDK waits 10 s for a silent address.
JOINED = 30
# Seconds until `doctor` must know why addresses fail.
DIAGNOSED = 40
BLACK_HOLE = "11.250.0.1"


def valid_record(query: Query) -> bytes:
    """A record of the wanted type, whose address does not answer."""
    data = {A: socket.inet_aton(BLACK_HOLE), AAAA: socket.inet_pton(socket.AF_INET6, "2a00:250::1")}
    return record(query.type, data.get(query.type, b"\x08dnsaddr="))


# Replies that name servers should not give, by the first label of their name.
BROKEN_REPLIES = {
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


def joins(scene: Scene, where: str, *options: str) -> str:
    """Starts a node, which must get blocks and overlay peers."""
    node = scene.start(where, *options)
    node.wait("got no block", JOINED, lambda: best_block(node))
    blocks = time.monotonic() - node.started
    node.wait("had no overlay peer", JOINED, lambda: overlay_peers(node))
    return f"a block after {blocks:.1f} s, an overlay peer after {time.monotonic() - node.started:.1f} s"


def joins_by_name(scene: Scene, where: str, name: Name, label: str = "") -> str:
    """The node knows one address, as `network found` writes it into a chain specification."""
    domain = f"{label or where.replace('_', '-')}.example"
    scene.dns.names[domain] = name
    return joins(scene, where, "--bootnodes", f"/dns/{domain}/tcp/30333/p2p/{scene.dc.peer}")


def dead_neighbours(scene: Scene, where: str, count: int) -> list[str]:
    """Silent addresses that the system's resolver puts first, since they resemble the site's own (RFC 6724)."""
    network = f"11.{scene.lab.sites()[where].number}.9"
    scene.lab.run("wan", "ip", "route", "add", "local", f"{network}.0/24", "dev", "lo")
    return [f"{network}.{host + 1}" for host in range(count)]


def ipv6_only(scene: Scene, where: str) -> str:
    dc = scene.lab.sites()["dc"]
    return joins_by_name(scene, where, Name([dc.address, dc.ipv6]))


def nat64(scene: Scene, where: str) -> str:
    """The node has IPv6 alone, and the name IPv4 alone."""
    scene.lab.do("nat64", "translator")
    scene.dns.dns64_clients.add(scene.lab.sites()[where].ipv6)
    return joins_by_name(scene, where, Name([scene.lab.sites()["dc"].address]))


def first_dead(scene: Scene, where: str) -> str:
    return joins_by_name(scene, where, Name([*dead_neighbours(scene, where, 1), scene.lab.sites()["dc"].address]))


def ipv4_dead(scene: Scene, where: str) -> str:
    return joins_by_name(scene, where, Name([BLACK_HOLE, scene.lab.sites()["dc"].ipv6]))


def underscore(scene: Scene, where: str) -> str:
    return joins_by_name(scene, where, Name([scene.lab.sites()["dc"].address]), "club_node_1")


def slow_server(scene: Scene, where: str) -> str:
    return joins_by_name(scene, where, Name([scene.lab.sites()["dc"].address], delay=4))


def dnsaddr(scene: Scene, where: str) -> str:
    peer = scene.dc.peer
    scene.dns.names["listed.example"] = Name([scene.lab.sites()["dc"].address])
    scene.dns.names["_dnsaddr.list.example"] = Name(texts=[f"dnsaddr=/dns4/listed.example/tcp/30333/p2p/{peer}"])
    return joins(scene, where, "--bootnodes", f"/dnsaddr/list.example/p2p/{peer}")


def last_alive(scene: Scene, where: str) -> str:
    """The overlay's bootnode is the last of seven addresses. Tried in turn, they would take 30 s."""
    dead = dead_neighbours(scene, where, 6)
    scene.dns.names["seven.example"] = Name([*dead, BOOT])
    expect(scene.lab.run(where, "getent", "ahostsv4", "seven.example")[1].split()[0] in dead, "no dead one is first")

    node = scene.start(where, "--overlay-bootnodes", f"/dns/seven.example/udp/9000/quic-v1/p2p/{scene.world.boot.peer}")
    answered = time.monotonic()
    node.wait("had no overlay peer", 4.5, lambda: overlay_peers(node))
    return f"an overlay peer after {time.monotonic() - answered:.1f} s"


def moved(scene: Scene, where: str) -> str:
    """The bootnode's name leads to a dead address at first."""
    scene.dns.names["moved.example"] = Name([BLACK_HOLE])
    node = scene.start(where, "--bootnodes", f"/dns/moved.example/tcp/30333/p2p/{scene.dc.peer}")
    node.wait("did not name the dead address", DIAGNOSED, lambda: BLACK_HOLE in str(finding(node, "block_dials")))

    scene.dns.names["moved.example"] = Name([scene.lab.sites()["dc"].address])
    changed = time.monotonic()
    node.wait("got no block", JOINED, lambda: best_block(node))
    seconds = time.monotonic() - changed
    node.wait("still named the old address", JOINED, lambda: not finding(node, "block_dials"))
    return f"a block {seconds:.1f} s after the change"


def is_unharmed(node: Node) -> bool:
    return node.process.poll() is None and not node.last_log_match("panicked") and overlay_peers(node) > 0


def broken_replies(scene: Scene, where: str) -> str:
    """Each broken reply reaches each part that resolves names, and the validator gets them from a peer."""
    names = [f"{label}.broken.example" for label in BROKEN_REPLIES]
    options = [*scene.world.bootnodes()]
    for name, reply in zip(names, BROKEN_REPLIES.values(), strict=True):
        scene.dns.names[name] = scene.dns.names[f"_dnsaddr.{name}"] = Name(broken=reply)
        absent = scene.world.new_peer()
        options += ["--overlay-public-addr", f"/dns4/{name}/udp/9000/quic-v1"]
        for option in ("--bootnodes", "--overlay-bootnodes"):
            for address in (f"/dns4/{name}/tcp/1", f"/dns6/{name}/tcp/1", f"/dnsaddr/{name}"):
                options += [option, f"{address}/p2p/{absent}"]
    settings = f"[overlay.nat.turn]\nservers = {[f'turn:{name}' for name in names[:4]]}\nenabled = 'always'\n"
    node = scene.start(where, *options, settings=settings)

    def connect(name: str) -> object:
        return scene.dc.rpc("p2p_v1_connect", f"/dns4/{name}/tcp/9000/p2p/{scene.world.new_peer()}", limit=20)

    with ThreadPoolExecutor(len(names)) as pool:
        expect(not any(pool.map(connect, names)), "a broken name has led to a peer")
    wanted = {*names, *(f"_dnsaddr.{name}" for name in names)}
    node.wait("did not ask for each name", JOINED, lambda: wanted <= set(scene.dns.queries))
    node.wait("got no block", JOINED, lambda: best_block(node))
    for each in (node, scene.dc, scene.world.boot):
        expect(is_unharmed(each), f"{each.where} has lost its overlay: {each.last_log_match('panicked')}")
    return f"{len(names)} kinds of replies to {sum(scene.dns.queries[name] for name in wanted)} queries did no harm"


def names_of_peers(scene: Scene, where: str) -> str:
    """Names from peers lead to no private address, and a flood of silent ones takes few threads."""
    node = scene.start(where, *scene.world.bootnodes())
    peer = scene.world.new_peer()
    scene.dns.names["private.example"] = Name(["127.0.0.1"])
    with scene.lab.udp(where, "127.0.0.1", 4000) as private:
        node.rpc("p2p_v1_connect", f"/dns/private.example/udp/4000/quic-v1/p2p/{peer}")
        expect(scene.dns.queries["private.example"], "the name was not resolved")
        expect(not select.select([private], [], [], 0)[0], "a private address was dialled")

    flood = [f"flood-{number}.example" for number in range(60)]
    scene.dns.names.update(dict.fromkeys(flood, Name(broken=BROKEN_REPLIES["silent"])))
    with ThreadPoolExecutor(20) as pool:
        pool.map(lambda name: node.rpc("p2p_v1_connect", f"/dns4/{name}/tcp/1"), flood)
    asked = sum(name in scene.dns.queries for name in flood)
    expect(0 < asked <= 8, f"{asked} silent names were looked up at a time")
    expect(overlay_peers(node) and block_peers(node), "the node has lost its peers")
    return f"{asked} of {len(flood)} silent names were looked up"


def diagnosis(scene: Scene, where: str) -> str:
    """No bootnode works, each for another reason."""
    dc = scene.lab.sites()["dc"]
    scene.dns.names["dead.example"] = Name([BLACK_HOLE, dc.ipv6])
    scene.dns.names["broken.example"] = Name(broken=BROKEN_REPLIES["failure"])
    options = []
    expected = {}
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
        options += [word for address in reasons for word in (option, f"{address}/p2p/{scene.world.new_peer()}")]
    options += ["--overlay-public-addr", "/dns/unknown.example/tcp/9000"]
    expected["own_name"] = ["/dns/unknown.example/tcp/9000 (the name has no address)"]

    node = scene.start(where, *options)
    for check, texts in expected.items():
        has_all = partial(names_all, node, check, texts)
        node.wait(f"did not report {texts}", DIAGNOSED, has_all)
    return finding(node, "block_dials")["says"]


def names_all(node: Node, check: str, texts: list[str]) -> bool:
    found = finding(node, check)
    return found.get("verdict") == "warning" and all(text in found["says"] for text in texts)


CASES = {
    "ipv6_only": Case("ipv6", ipv6_only),
    "nat64": Case("ipv6", nat64, ("translator=dual_stack",)),
    "first_dead": Case("open", first_dead),
    "ipv4_dead": Case("dual_stack", ipv4_dead),
    "dnsaddr": Case("cloud", dnsaddr),
    "underscore": Case("cloud", underscore),
    "slow_server": Case("cloud", slow_server),
    "last_alive": Case("open", last_alive),
    "moved": Case("cloud", moved),
    "broken_replies": Case("dual_stack", broken_replies),
    "names_of_peers": Case("open", names_of_peers),
    "diagnosis": Case("open", diagnosis),
}
