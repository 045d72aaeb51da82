"""Nodes at home: relays behind routers, and changes of the uplink."""

import json
import time
from collections.abc import Callable
from dataclasses import replace
from signal import Signals

from certificates import https_settings
from faults.machine import faketime_variables
from network import Lab, until
from programs import curl

from nat.internet import BOOT, Site
from nat.name_server import Name, NameServer
from nat.world import JOIN_LIMIT, SETTLE_LIMIT, Node, Scene

# Seconds after a change until the node must be reachable again, and until its old address must be withdrawn.
REACHABLE = 30
WITHDRAWN = 10
# Seconds until it must import blocks again: 30 until a dead connection ends, and the backoff of the next dial.
FOLLOWING = 45
FILM_BYTES = 30_000_000
# Two routes with which a VPN leads around the default route.
HALVES = ("0.0.0.0/1", "128.0.0.0/1")


def mapped(lab: Lab) -> str:
    """Behind a router with port mapping, viewers find the relay and fetch from it; HTTPS is mapped too."""
    scene = Scene(lab)
    site = scene.site("upnp")
    relay = scene.start_relay(site, https_settings(site).replace(":443", ":8443"))
    address = relay.wait_for_proof()
    source = scene.view(scene.dc.publish_new(FILM_BYTES))
    assert source in relay.source_at(address), f"the film came from {source}"
    assert "viewers find it there" in relay.command("relay status"), "relay status misses the viewers"

    # The overlay's own port may be proven later.
    until("the doctor's approval", lambda: relay.finding("ipv4")["verdict"] == "ok", SETTLE_LIMIT)
    https = relay.wait_for_proof(service="https")
    assert curl(scene.dc.site, f"https://{https}/").status == 200, "HTTPS does not answer"
    return f"30 MB from {address}, HTTPS at {https}"


def ds_lite(lab: Lab) -> str:
    """With a shared IPv4 address, PCP opens the IPv6 firewall, and viewers with IPv6 fetch."""
    scene = Scene(lab)
    relay = scene.start_relay(scene.site("ds_lite"))
    address = relay.wait_for_proof("ipv6")
    source = scene.view(scene.dc.publish_new(FILM_BYTES))
    assert source.startswith("/ip6/"), f"the film came from {source}"

    status = relay.command("relay status")
    assert "viewers without IPv6 cannot connect" in status and "find it" not in status, status
    ipv4 = relay.finding("ipv4")
    assert ipv4["verdict"] == "warning" and "circuit relay" in ipv4["says"], ipv4
    return f"30 MB from {address}"


def closed(lab: Lab) -> str:
    """Without a mapping, status and doctor name the port to forward, and forwarding it is enough."""
    scene = Scene(lab)
    site = scene.site("port_restricted")
    relay = scene.start_relay(site)
    until("the problem", lambda: "no_shard_address" in str(relay.rpc("node_v1_problems")), SETTLE_LIMIT)
    status = relay.command("relay status")
    assert "viewers cannot connect: forward UDP 9003" in status and "find it" not in status, status
    problem = relay.finding("no_shard_address")
    assert problem["verdict"] == "problem" and "forward UDP port 9003" in problem["do"], problem

    site.edge.run("nft", f"add rule inet lab prerouting iifname wan udp dport 9003 dnat ip to {site.inside}")
    address = until("a proof of the forwarded port", relay.proven, 2 * SETTLE_LIMIT)
    scene.view(scene.dc.publish_new(FILM_BYTES))
    return f"30 MB from {address}, once it was forwarded"


def add_uplink(site: Site, kind: str) -> str:
    """Gives a host a second link, to a router of this kind. Returns the address of that."""
    other = site.internet.site(kind)
    other.ip("link set eth0 down", f"link set eth0 name other0 netns {site.namespace_path}")
    site.ip(f"address add {other.inside}/24 dev other0", "link set other0 up")
    return other.home_router


def has_circuit(node: Node) -> bool:
    return "p2p-circuit" in node.advertised()


def change(scene: Scene, node: Node, apply: Callable[[], None], is_direct: bool = True, follows: bool = True) -> str:
    """Changes a super-node's uplink. It must withdraw its address, serve a film, and get a block if it `follows`."""
    old = f"/{node.site.address}/"
    node.wait_for_proof()
    until("a block", lambda: not follows or node.best(), JOIN_LIMIT)
    apply()
    began = time.monotonic()

    until(f"the withdrawal of {old}", lambda: old not in node.advertised(), WITHDRAWN)
    times = f"old address withdrawn after {time.monotonic() - began:.1f} s"
    until("a new address", lambda: node.proven() if is_direct else has_circuit(node), REACHABLE)
    film = node.publish_new()
    if is_direct:
        scene.dc.get(film, node.source_at(node.proven()))
    scene.dc.get(film)
    took = time.monotonic() - began
    assert took <= REACHABLE, f"the film came after {took:.1f} s"
    assert old not in node.advertised(), f"{old} is advertised again"

    height = scene.dc.best()
    until("a new block", lambda: not follows or node.best() > height, FOLLOWING - took)
    return f"{times}, film fetched after {took:.1f} s"


def route(lab: Lab) -> str:
    """The default route moves to another router, with both addresses in place."""
    scene = Scene(lab)
    site = scene.site("upnp")
    router = add_uplink(site, "upnp")
    return change(scene, scene.start(site, "--super-node"), lambda: site.ip(f"route replace default via {router}"))


def vpn(lab: Lab) -> str:
    """A VPN routes around the default route. The router's address is no longer named, nor mapped."""
    scene = Scene(lab)
    site = scene.site("upnp")
    router = add_uplink(site, "port_restricted")
    node = scene.start(site, "--super-node")
    times = change(scene, node, lambda: site.ip(*(f"route add {it} via {router}" for it in HALVES)), is_direct=False)

    until("the node to notice the VPN", lambda: "bypassed" in str(node.nat_status()), JOIN_LIMIT)
    assert site.address not in json.dumps(node.nat_status()), f"the address at home is in use: {node.nat_status()}"
    return times


def vpn_ipv4(lab: Lab) -> str:
    """A VPN for IPv4 alone, on a line with IPv6. No peer learns the IPv6 address, unless the operator allows it."""
    scene = Scene(lab)
    site = scene.site("ds_lite")
    router = add_uplink(site, "port_restricted")
    site.ip(*(f"route add {half} via {router}" for half in HALVES))
    node = scene.start(site, "--super-node")
    until("a circuit", lambda: has_circuit(node), SETTLE_LIMIT)
    scene.dc.get(node.publish_new())

    told = [node.advertised(), node.nat_status()["mappings"], node.rpc("system_localListenAddresses")]
    told.append(scene.dc.rpc("p2p_v1_peer", node.peer))
    assert None not in told and site.ipv6 not in str(told), told
    assert "ipv6_beside_vpn" in node.finding("ipv6")["do"], "doctor does not explain it"

    node.stop()
    allowed = scene.start(site, "--super-node", "overlay.nat.ipv6_beside_vpn = true\n")
    until("the IPv6 address", lambda: site.ipv6 in allowed.advertised(), SETTLE_LIMIT)
    return f"{site.ipv6} stays private until it is allowed"


def rebind(lab: Lab) -> str:
    """The router gets another public address, and peers still hold the connections to the old one."""
    scene = Scene(lab)
    node = scene.start(scene.site("port_restricted"))
    until("a block", node.best, JOIN_LIMIT)
    listing = ["ss", "-Htn", "dst", node.site.address, "sport", ":30333"]
    assert scene.boot_site.run(*listing), "the bootnode has no connection to it"

    node.site.rebind()
    began = time.monotonic()
    height = scene.dc.best()
    until("the end of the dead connection", lambda: not scene.boot_site.run(*listing), REACHABLE)
    ended = time.monotonic() - began
    until("a new block", lambda: node.best() > height + 1, FOLLOWING - ended)
    return f"dead connection closed after {ended:.1f} s, block after at most {time.monotonic() - began:.1f} s"


def sleep(lab: Lab) -> str:
    """The machine sleeps: its clock gains eight hours, peers close their connections, and its address changes."""
    scene = Scene(lab)
    site = scene.site("upnp")
    clock = site.folder / "clock"
    clock.write_text("-8h")
    node = scene.start(site, "--super-node", wrapper=["sh", "-c", f'{faketime_variables(clock)}exec "$@"', "sh"])

    def apply() -> None:
        site.processes["node"].send_signal(Signals.SIGSTOP)
        site.rebind()
        time.sleep(6)
        clock.write_text("+0")
        site.processes["node"].send_signal(Signals.SIGCONT)

    # With its early clock it refuses blocks, and bans their senders. node/tests/e2e/faults has blocks after sleep.
    times = change(scene, node, apply, follows=False)
    assert node.has_logged("has slept"), "the node did not notice its sleep"
    return times


def docker(lab: Lab) -> str:
    """Bridges of containers come and go, and change nothing."""
    scene = Scene(lab)
    node = scene.start(scene.site("upnp"), "--super-node")
    node.wait_for_proof()
    before = set(node.advertised().split())
    for it in range(17, 29):
        node.site.ip(f"link add br{it} type bridge", f"address add 172.{it}.0.1/16 dev br{it}", f"link set br{it} up")

    for it in range(17, 25):
        time.sleep(1)
        now = node.advertised()
        assert before <= set(now.split()) and "/172." not in now, f"{before} became {now}"
        node.site.ip(f"link delete br{it}")
    assert not node.has_logged("uplink changed"), "a bridge counted as a change of the uplink"
    return "12 bridges changed no address"


def dns(lab: Lab) -> str:
    """The node knows its bootnode by name alone. First there is no name server, then it is silent."""
    scene = Scene(lab)
    site = scene.site("upnp")
    server = NameServer(scene)
    name = "boot.example"
    server.names[name] = Name([BOOT], broken=lambda _: None)
    resolvers = site.folder / "resolv.conf"
    resolvers.touch()
    wrapper = ["unshare", "--mount", "sh", "-c", 'mount --bind resolv.conf /etc/resolv.conf && exec "$@"', "sh"]
    options = f"--super-node --overlay-bootnodes /dns4/{name}/udp/9000/quic-v1/p2p/{scene.boot.peer}"
    node = Node(scene, site, options, wrapper=wrapper)
    until("the node to miss a name server", lambda: "no_name_server" in str(node.rpc("node_v1_failedDials")))

    resolvers.write_text(f"nameserver {BOOT}\n")
    until("a query", lambda: server.queries[name], REACHABLE)
    time.sleep(20)
    server.names[name] = replace(server.names[name], broken=None)
    began = time.monotonic()
    until("a proof", node.proven, REACHABLE)
    return f"reachable {time.monotonic() - began:.1f} s after the name server began to answer"


CASES = [mapped, ds_lite, closed, route, vpn, vpn_ipv4, rebind, sleep, docker, dns]
