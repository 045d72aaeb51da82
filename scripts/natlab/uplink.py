"""Tests nodes at home: relays behind routers, and changes of the uplink.

Run by `scripts/natlab.sh uplink`, which creates the lab with the sites in SITES. `dc` runs the only
validator, which is also a relay and super-node with a film of 30 MB. Four cases run at a time, each on
sites of its own.
"""

import argparse
import glob
import hashlib
import json
import os
import signal
import socket
import struct
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from doctor import examine
from lab import BOOT, Lab, receive, say
from matrix import JOIN_LIMIT, START_LIMIT, Failed, Node, stop, world_of

# Seconds after a change until the node must be reachable again, and until it must no longer advertise an
# address of the previous uplink.
REACHABLE = 30
WITHDRAWN = 10
# Seconds until it must import blocks again: 30 until a dead connection ends, and the backoff of the next dial.
FOLLOWING = 45
# Timeout in seconds for the first proof after a start, when all nodes share the cores.
SETTLE_LIMIT = 60
FILM_BYTES = 30_000_000
# The name of the bootnode in the case `dns`.
NAME = "boot.natlab.example"


class Scene:
    """The lab with its bootnode and the validator."""

    def __init__(self, world, nodes):
        self.world, self.lab, self.nodes = world, world.lab, nodes
        world.start_boot(nodes)
        self.dc = self.start("dc", *validator("alice"), "--super-node", "--relay", "--region", "dc")
        self.film = world.publish(self.dc, FILM_BYTES)

    def start(self, where, *options, **settings):
        node = Node(self.world, where, *options, *self.world.bootnodes(), **settings)
        self.nodes.append(node)
        node.join()
        return node

    def ip(self, where, *commands):
        for command in commands:
            status, output = self.lab.run(where, "ip", *command.split())
            if status != 0:
                raise Failed(f"ip {command}: {output}")

    def add_uplink(self, where, other):
        """Moves the link of the site `other` to the host of `where`. Returns the address of its router."""
        site = self.lab.sites()[other]
        self.ip(other, "link set eth0 down", f"link set eth0 name other0 netns {self.lab.namespace(where)}")
        self.ip(where, f"address add {site.inside}/24 dev other0", "link set other0 up")
        return site.router

    def relay(self, where, account, settings=""):
        """Starts a relay that is bound to `account`, in a region with the name of its site."""
        node = self.start(where, "--relay", "--region", region(where), settings=settings)
        with open(f"{node.folder}/account", "w") as file:
            file.write(account)
        bind = ("peer", "bind", "--key-file", f"{node.folder}/account")
        node.wait("did not follow the chain", JOIN_LIMIT, lambda: best_block(node))
        run(node, *bind)
        node.wait("was not listed", SETTLE_LIMIT, lambda: node.rpc("relay_v1_status")["region"]["listed"])
        return node

    def view(self, viewer, relay):
        """Has a viewer on the host of `viewer` find `relay` by its region, and fetch the film."""
        name, (content, digest, _) = region(relay.where), self.film
        viewer.wait("did not find the relay", JOIN_LIMIT, lambda: viewer.rpc("relay_v1_find", name))
        return get(viewer, content, digest, "--region", name)["from"]


def validator(name):
    return f"--{name}", "--validator", "--force-authoring"


def region(where):
    return where.replace("_", "-")


def best_block(node):
    return int(node.rpc("chain_getHeader")["number"], 16)


def run(node, *command):
    """Runs an nsn-node command on the node's host, and returns its output."""
    client = node.client(*command)
    output, complaint = client.communicate(timeout=120)
    if client.returncode != 0:
        raise Failed(f"{' '.join(command[:2])}: {complaint.strip()}")
    return output


def get(node, content, digest, *source):
    target = f"{node.folder}/film-{node.world.next_number()}"
    fetched = json.loads(run(node, "content", "get", content, *source, "-o", target, "--json"))
    with open(target, "rb") as file:
        expect(hashlib.sha256(file.read()).hexdigest() == digest, "the bytes differ from those published")
    os.remove(target)
    return fetched


def expect(is_so, otherwise):
    if not is_so:
        raise Failed(otherwise)


def advertised(node):
    """The addresses of the overlay and of the shard service that the node advertises."""
    status = node.rpc("p2p_v1_status") or {}
    return status.get("external_addrs", []) + status.get("shard_addrs", [])


def proven(node, family="ipv4", service="shards"):
    """The proven address of a service, or None."""
    address = ((node.rpc("p2p_v1_natStatus") or {}).get(family) or {}).get(service) or {}
    if address and address["known_from"] != "listener":
        expect(address["proven"] or not address["advertised"], f"advertised without a proof: {address}")
    return address["address"] if address.get("proven") else None


def finding(node, check):
    report, _ = examine(node)
    return next((each for each in report["findings"] if each["check"] == check), {})


def mapped(scene):
    """Behind a router with port mapping, viewers find the relay and fetch from it; HTTPS is mapped too."""
    folder = scene.world.folder
    scene.lab.run("mapped", "openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=lab",
                  "-addext", "subjectAltName=DNS:films.example", "-keyout", f"{folder}/key", "-out", f"{folder}/chain")
    settings = f'[http]\ncertificate = "{folder}/chain"\nkey = "{folder}/key"\nhttps_listen_addr = "0.0.0.0:8443"\n'
    relay = scene.relay("mapped", "//Bob", settings)
    address = relay.wait("had no proven shard address", SETTLE_LIMIT, lambda: proven(relay))
    source = scene.view(scene.dc, relay)
    expect(f"/{address.replace(':', '/udp/')}/" in source, f"the film came from {source}")
    expect("viewers find it there" in run(relay, "relay", "status"), "relay status misses the viewers")
    # The overlay's own port may be proven later.
    relay.wait("was not reachable for the doctor", SETTLE_LIMIT, lambda: finding(relay, "ipv4")["verdict"] == "ok")
    https = relay.wait("had no proven HTTPS address", SETTLE_LIMIT, lambda: proven(relay, service="https"))
    _, code = scene.lab.run("dc", "curl", "-ksw", "%{http_code}", "-o", "/dev/null", f"https://{https}/")
    expect(code == "200", f"HTTPS answers {code}")
    return f"30 MB from {address}, HTTPS at {https}"


def ds_lite(scene):
    """With a shared IPv4 address, PCP opens the IPv6 firewall, and viewers with IPv6 fetch."""
    relay = scene.relay("ds_lite", "//Alice//stash")
    address = relay.wait("had no proven shard address", SETTLE_LIMIT, lambda: proven(relay, "ipv6"))
    source = scene.view(scene.dc, relay)
    expect(source.startswith("/ip6/"), f"the film came from {source}")
    status, ipv4 = run(relay, "relay", "status"), finding(relay, "ipv4")
    expect("viewers without IPv6 cannot connect" in status and "find it" not in status, status)
    expect(ipv4["verdict"] == "warning" and "circuit relay" in ipv4["says"], str(ipv4))
    return f"30 MB from {address}"


def closed(scene):
    """Without a mapping, status and doctor name the port to forward, and forwarding it is enough."""
    relay = scene.relay("closed", "//Bob//stash")
    relay.wait("reported no problem", SETTLE_LIMIT, lambda: "no_shard_address" in str(relay.rpc("node_v1_problems")))
    status, problem = run(relay, "relay", "status"), finding(relay, "no_shard_address")
    expect("viewers cannot connect: forward UDP 9003" in status and "find it" not in status, status)
    expect(problem["verdict"] == "problem" and "forward UDP port 9003" in problem["do"], str(problem))
    inside = scene.lab.sites()["closed"].inside
    scene.lab.run("closed.nat", "nft", f"add rule inet lab prerouting iifname wan udp dport 9003 dnat ip to {inside}")
    address = relay.wait("did not notice the forwarded port", 2 * SETTLE_LIMIT, lambda: proven(relay))
    scene.view(scene.dc, relay)
    return f"30 MB from {address}, once it was forwarded"


def change(scene, where, apply, is_reachable=proven, follows=True, **settings):
    """Starts a super-node behind a router with port mapping, and calls `apply` with it. Measures until no
    address of the previous uplink is advertised, and until `dc` has fetched a film from it. If it `follows`
    the chain, it must also get a new block."""
    node = scene.start(where, "--super-node", **settings)
    old = scene.lab.sites()[where].address
    node.wait("had no proven shard address", SETTLE_LIMIT, lambda: proven(node))
    node.wait("did not follow the chain", JOIN_LIMIT, lambda: not follows or best_block(node))
    apply(node)
    start = time.monotonic()

    def is_withdrawn():
        return node.rpc("p2p_v1_status") and f"/{old}/" not in str(advertised(node))

    node.wait(f"still advertised {old}", WITHDRAWN, is_withdrawn)
    withdrawn = time.monotonic() - start
    address = node.wait("was not reachable again", REACHABLE - withdrawn, lambda: is_reachable(node))
    content, digest, _ = scene.world.publish(node)
    if is_reachable is proven:
        get(scene.dc, content, digest, "--from", f"/ip4/{address.replace(':', '/udp/')}/quic-v1/p2p/{node.peer}")
    get(scene.dc, content, digest)
    took = time.monotonic() - start
    expect(took <= REACHABLE, f"the film came after {took:.1f} s")
    expect(is_withdrawn(), f"{old} is advertised again")
    times = f"old address withdrawn after {withdrawn:.1f} s, film fetched after {took:.1f} s"
    if follows:
        height = best_block(scene.dc)
        node.wait("got no new block", FOLLOWING - took, lambda: best_block(node) > height)
        times += f", block after {time.monotonic() - start:.1f} s"
    return node, times


def route(scene):
    """The default route moves to another router, with both addresses in place."""
    router = scene.add_uplink("route", "route_mobile")
    return change(scene, "route", lambda _: scene.ip("route", f"route replace default via {router}"))[1]


def vpn(scene):
    """A VPN routes around the default route. The router's address is no longer named, nor mapped."""
    router = scene.add_uplink("vpn", "vpn_server")
    routes = [f"route add {half} via {router}" for half in ("0.0.0.0/1", "128.0.0.0/1")]
    node, times = change(
        scene, "vpn", lambda _: scene.ip("vpn", *routes), lambda node: "p2p-circuit" in str(advertised(node))
    )
    node.wait("did not notice the VPN", JOIN_LIMIT, lambda: "bypassed" in str(node.rpc("p2p_v1_natStatus")))
    status = json.dumps(node.rpc("p2p_v1_natStatus"))
    expect(scene.lab.sites()["vpn"].address not in status, f"the address at home is still in use: {status}")
    return times


def vpn_ipv4(scene):
    """A VPN for IPv4 alone, on a line with IPv6. No peer learns the IPv6 address, unless the operator allows it."""
    router = scene.add_uplink("vpn4", "vpn4_server")
    scene.ip("vpn4", *(f"route add {half} via {router}" for half in ("0.0.0.0/1", "128.0.0.0/1")))
    _, listed = scene.lab.run("vpn4", "ip", "-6", "-o", "address", "show", "scope", "global")
    home = listed.split()[3].split("/")[0]
    node = scene.start("vpn4", "--super-node")
    node.wait("had no circuit", SETTLE_LIMIT, lambda: "p2p-circuit" in str(advertised(node)))
    get(scene.dc, *scene.world.publish(node)[:2])
    for what, answer in {
        "the overlay advertises": advertised(node),
        "the router maps": node.rpc("p2p_v1_natStatus")["mappings"],
        "the block network names": node.rpc("system_localListenAddresses"),
        "a peer knows": scene.dc.rpc("p2p_v1_peer", node.peer),
    }.items():
        expect(answer is not None and home not in str(answer), f"{what} {home}: {answer}")
    expect("ipv6_beside_vpn" in finding(node, "ipv6")["do"], "doctor does not explain it")
    stop([node])
    scene.nodes.remove(node)
    node = scene.start("vpn4", "--super-node", settings="[overlay.nat]\nipv6_beside_vpn = true\n")
    node.wait("did not use IPv6 with the setting", SETTLE_LIMIT, lambda: home in str(advertised(node)))
    return f"{home} stays private until it is allowed"


def rebind(scene):
    """The router gets another public address, and peers still hold the connections to the old one."""
    node = scene.start("rebind")
    node.wait("did not follow the chain", JOIN_LIMIT, lambda: best_block(node))
    old = scene.lab.sites()["rebind"].address

    def is_held():
        return old in scene.lab.run("boot", "ss", "-Htn", "dst", old, "sport", ":30333")[1]

    expect(is_held(), "the bootnode has no connection to it")
    scene.lab.do("rebind", "rebind")
    start, height = time.monotonic(), best_block(scene.dc)
    node.wait("kept its dead connection at the bootnode", REACHABLE, lambda: not is_held())
    closed = time.monotonic() - start
    node.wait("got no new block", FOLLOWING - closed, lambda: best_block(node) > height + 1)
    return f"dead connection closed after {closed:.1f} s, block after at most {time.monotonic() - start:.1f} s"


def sleep(scene):
    """The machine sleeps: its clock gains eight hours, peers close their connections, and the router
    gets another address."""
    clock = f"{scene.world.folder}/clock"

    def set_clock(offset):
        with open(clock, "w") as file:
            file.write(offset)

    def apply(node):
        node.process.send_signal(signal.SIGSTOP)
        scene.lab.do("rebind", "sleep")
        time.sleep(6)
        set_clock("+0")
        node.process.send_signal(signal.SIGCONT)

    set_clock("-8h")
    library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0]
    prefix = ["env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={clock}", "FAKETIME_CACHE_DURATION=1",
              "FAKETIME_DONT_FAKE_MONOTONIC=1"]
    # With its early clock it refuses blocks, and bans their senders. node/tests/e2e/faults has blocks after sleep.
    node, times = change(scene, "sleep", apply, follows=False, prefix=prefix)
    expect(node.last_log_match("has slept"), "the node did not notice its sleep")
    return times


def docker(scene):
    """Bridges of containers come and go, and change nothing."""
    node = scene.start("docker", "--super-node")
    node.wait("had no proven shard address", SETTLE_LIMIT, lambda: proven(node))
    before = set(advertised(node))
    for number in range(17, 29):
        name = f"br{number}"
        scene.ip("docker", f"link add {name} type bridge", f"address add 172.{number}.0.1/16 dev {name}",
                 f"link set {name} up")
    for second in range(8):
        time.sleep(1)
        now = set(advertised(node))
        expect(before <= now and "/172." not in str(now), f"{before} became {now}")
        scene.ip("docker", f"link delete br{17 + second}")
    expect(not node.last_log_match("uplink changed"), "a bridge counted as a change of the uplink")
    return "12 bridges changed no address"


def dns(scene):
    """The node knows its bootnode by name alone. First there is no name server, then it is silent."""
    resolvers = f"{scene.world.folder}/resolv.conf"
    open(resolvers, "w").close()
    bootnode = f"/dns4/{NAME}/udp/9000/quic-v1/p2p/{scene.world.boot.peer}"
    prefix = ["sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', resolvers]
    node = Node(scene.world, "dns", "--super-node", "--overlay-bootnodes", bootnode, prefix=prefix)
    scene.nodes.append(node)
    node.wait("did not miss its name server", START_LIMIT, lambda: "no_name_server" in str(node.rpc("node_v1_failedDials")))
    with scene.lab.udp("boot", BOOT, 53) as server:
        with open(resolvers, "w") as file:
            file.write(f"nameserver {BOOT}\n")
        expect(receive(server, REACHABLE), "the new name server was not asked")
        time.sleep(20)
        while receive(server, 0.01):
            pass
        start, over = time.monotonic(), threading.Event()
        answering = threading.Thread(target=answer_names, args=(server, over))
        answering.start()
        try:
            node.wait("was not reachable", REACHABLE, lambda: proven(node))
        finally:
            over.set()
            answering.join()
    return f"reachable {time.monotonic() - start:.1f} s after the name server began to answer"


def answer_names(server, over):
    """Answers each DNS query with the address of the bootnode (RFC 1035, 4.1)."""
    while not over.is_set():
        if got := receive(server, 0.1):
            query, sender = got
            question = query[12:query.index(b"\0", 12) + 5]
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(BOOT)
            server.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + question + record, sender)


# The cases, with their sites and the kinds of these.
SITES = {
    mapped: "mapped=upnp",
    ds_lite: "ds_lite=ds_lite",
    closed: "closed=port_restricted",
    route: "route=upnp route_mobile=upnp",
    vpn: "vpn=upnp vpn_server=port_restricted",
    vpn_ipv4: "vpn4=ds_lite vpn4_server=port_restricted",
    rebind: "rebind=port_restricted",
    sleep: "sleep=upnp",
    docker: "docker=upnp",
    dns: "dns=upnp",
}


def parse(arguments):
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh uplink", add_help=False)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args(arguments)
    known = {case.__name__: case for case in SITES}
    for name in options.cases:
        if name not in known:
            parser.error(f"{name} is none of: {' '.join(known)}")
    options.cases = [known[name] for name in dict.fromkeys(options.cases or known)]
    return options


def main():
    if sys.argv[1:2] == ["--check"]:
        print("dc=dual_stack", *(SITES[case] for case in parse(sys.argv[2:]).cases))
        return
    lab, options = Lab(sys.argv[1], sys.argv[2]), parse(sys.argv[3:])
    nodes, failed = [], 0
    # Without STUN servers, as by default.
    with world_of(lab, options.keep, turn=False, stun=()) as world:
        scene = Scene(world, nodes)
        with ThreadPoolExecutor(max_workers=4) as pool:
            for case, done in [(case, pool.submit(case, scene)) for case in options.cases]:
                try:
                    print(f"{case.__name__}: {done.result()}", flush=True)
                except Failed as failure:
                    say(f"FAILED: {case.__name__}: {failure}")
                    failed += 1
        stop(nodes)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
