"""Checks the lab itself: mapping and filtering of each NAT, hole punching between them, the servers and the faults."""

import os
import select
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from network import Lab

from nat import rules
from nat.internet import BLACK_HOLE, BOOT, BOOT_IPV6, BOOT_SECOND, TURN_PASSWORD, TURN_USER, Device, Internet, Site
from nat.kinds import BEHAVIOURS, BLOCKED, DEPENDENT, INDEPENDENT, IPV4_KINDS, IPV6_KINDS, Behaviour, is_punchable

# Seconds to wait for packets that must not arrive. The lab has no latency.
ABSENT = 0.4
# Rounds of hole punching, a tenth of a second apart.
PUNCHES = 15
PCP_PORT = 5351


def receive(sock: socket.socket, seconds: float = ABSENT) -> Any:
    """The next datagram and its sender; `None` after the time."""
    while select.select([sock], [], [], seconds)[0]:
        # An ICMP error for an earlier datagram.
        with suppress(ConnectionError):
            return sock.recvfrom(2048)
    return None


def seen_by(sender: socket.socket, receiver: socket.socket, target: Any = None) -> Any:
    """The address from which a datagram arrives at a socket, by default sent to its own; `None` if it does not."""
    token = os.urandom(8)
    sender.sendto(token, target or receiver.getsockname())
    while got := receive(receiver):
        if got[0] == token:
            return got[1]
    return None


def behaviour_of(site: Site) -> Behaviour:
    """Measured with sockets at two addresses of the internet."""
    servers = [site.internet.boot_site.udp(address) for address in (BOOT, BOOT, BOOT_SECOND)]
    sock = site.udp()
    seen = [seen_by(sock, server) for server in servers]
    if not any(seen):
        return BLOCKED
    assert {address for address, _ in seen} == {site.address}, seen

    fresh = site.udp()
    mapped = seen_by(fresh, servers[0])
    arrived = {bool(seen_by(stranger, fresh, mapped)) for stranger in servers[1:]}
    assert site.edge is site or not seen_by(sock, fresh, mapped), f"{site.kind} has hairpinning"
    mapping = {1: INDEPENDENT, len(servers): DEPENDENT}.get(len(set(seen)), "other")
    filtering = INDEPENDENT if all(arrived) else "other" if any(arrived) else DEPENDENT
    return Behaviour(mapping, filtering, seen[0][1] == sock.getsockname()[1])


def is_dropped(device: Device, address: str) -> bool:
    """Whether a connection gets no answer, not even an error."""
    sock = device.tcp()
    sock.settimeout(ABSENT)
    try:
        sock.connect((address, 9000))
    except OSError as error:
        return isinstance(error, TimeoutError)
    return False


def check_nat(site: Site) -> None:
    boot = site.internet.boot_site
    assert behaviour_of(site) == BEHAVIOURS[site.kind], f"{site.kind} has {behaviour_of(site)}"
    server = boot.tcp()
    server.bind((BOOT, 0))
    server.listen()
    site.tcp().connect(server.getsockname())
    assert server.accept()[1][0] == site.address, f"TCP of {site.kind} has another address"

    if site.kind not in ("open", "cloud"):
        assert is_dropped(boot, site.address) and site.edge.counted("unsolicited_tcp"), f"{site.kind} takes TCP"
        boot.udp(BOOT).sendto(b"unsolicited", (site.address, 9))
        assert site.edge.counted("unsolicited_udp"), f"{site.kind} takes UDP"
    site.check_nat_was_used()


def check_punch(one: Site, other: Site) -> None:
    server = one.internet.boot_site.udp(BOOT)
    near, far = one.udp(), other.udp()
    targets = {near: seen_by(far, server), far: seen_by(near, server)}
    reached = set()
    for _ in range(PUNCHES):
        for sock, target in targets.items():
            if target:
                sock.sendto(b"punch", target)
        for sock in targets:
            # A packet from an unexpected port is answered at that port.
            if got := receive(sock, 0.05):
                reached.add(sock)
                targets[sock] = got[1]
    assert (len(reached) == 2) == is_punchable(one.kind, other.kind), f"punching of {one.kind} and {other.kind}"


def check_turn(site: Site, options: str = "") -> None:
    """Makes two allocations, and sends datagrams between them in both directions."""
    command = f"turnutils_uclient -u {TURN_USER} -w {TURN_PASSWORD} -y -c -m 1 -n 5 -l 160 {options} {BOOT}"
    output = site.run(*command.split())
    assert "Total lost packets 0" in output and "tot_recv_msgs=10" in output, output


def check_silent_stun(site: Site) -> None:
    ask = ("timeout", "1", "turnutils_stunclient", BOOT)
    assert site.address in site.run(*ask, may_fail=True), "STUN does not answer"
    site.internet.boot_site.run("nft", rules.SILENT_STUN)
    assert site.address not in site.run(*ask, may_fail=True), "STUN is not silent"
    check_turn(site)


def pcp_request(address: bytes, port: int, wanted: bytes) -> bytes:
    """Asks for a mapping of UDP (RFC 6887, 11.1)."""
    mapping = os.urandom(12) + struct.pack("!BxxxHH", socket.IPPROTO_UDP, port, port) + wanted
    return struct.pack("!BBxxI", 2, 1, 120) + address + mapping


def check_port_mapping(site: Site) -> None:
    """By UPnP, NAT-PMP (RFC 6886, 3.3) and PCP."""

    def is_open(port: int, stranger: str = BOOT) -> bool:
        with site.udp(port=port) as inside:
            return bool(seen_by(site.internet.boot_site.udp(stranger), inside, (site.address, port)))

    site.run("upnpc", "-a", site.inside, "7001", "7001", "udp", "120")
    assert is_open(7001), "UPnP maps no port"
    site.run("upnpc", "-d", "7001", "udp")
    # From another address, since the NAT still accepts packets of the first connection.
    assert not is_open(7001, BOOT_SECOND), "UPnP removes no mapping"

    inside, anywhere = (socket.inet_pton(socket.AF_INET6, f"::ffff:{it}") for it in (site.inside, "0.0.0.0"))
    requests = {7002: struct.pack("!BBxxHHI", 0, 1, 7002, 7002, 120), 7003: pcp_request(inside, 7003, anywhere)}
    for port, request in requests.items():
        asking = site.udp()
        asking.sendto(request, (site.home_router, PCP_PORT))
        assert receive(asking, 2) and is_open(port), f"version {request[0]} of PCP maps no port"


def check_ipv6(site: Site) -> None:
    """IPv6 leads out, and in unless there is a firewall, which PCP opens. IPv4 is as its kind says."""
    inside, other = site.udp(site.ipv6, 7004), site.udp(site.ipv6)
    stranger = site.internet.boot_site.udp(BOOT_IPV6)
    assert bool(seen_by(stranger, inside)) == (site.kind != "ds_lite"), f"the firewall of {site.kind}"
    assert seen_by(other, stranger), f"IPv6 of {site.kind} does not lead out"
    if site.kind == "ds_lite":
        own = socket.inet_pton(socket.AF_INET6, site.ipv6)
        other.sendto(pcp_request(own, 7004, own), (f"2a00:{site.number}::1", PCP_PORT))
        assert receive(other, 2) and seen_by(stranger, inside), "PCP does not open the firewall"

    like = IPV6_KINDS[site.kind]
    assert behaviour_of(site) == BEHAVIOURS[like] if like else not site.run("ip", "-4", "route"), site.kind


def check_faults(site: Site) -> None:
    sock = site.udp()
    server = site.internet.boot_site.udp(BOOT)
    old = seen_by(sock, server)
    site.rebind()
    assert seen_by(sock, server)[0] == site.address != old[0], "the address has not changed"
    assert not seen_by(server, sock, old) and site.internet.router.counted("stale"), "the old address still works"

    assert is_dropped(site, BLACK_HOLE) and site.internet.router.counted("black_hole"), "the black hole answers"
    with site.offline():
        assert not seen_by(sock, server), "the outage has no effect"
    assert seen_by(sock, server), "the outage has not ended"

    # 50 kB beyond the burst take half a second at this rate.
    site.limit_rate(800)
    began = time.monotonic()
    assert all(seen_by(sock, server) and sock.sendto(bytes(1000), (BOOT, 9)) for _ in range(66))
    assert 0.3 < time.monotonic() - began < 2, "the rate is not limited"


def check(lab: Lab) -> str:
    internet = Internet(lab)
    internet.start_coturn()
    firsts = {kind: internet.site(kind) for kind in [*BEHAVIOURS, *IPV6_KINDS]}
    seconds = {kind: internet.site(kind) for kind in IPV4_KINDS}
    pairs = [(firsts[one], seconds[other]) for at, one in enumerate(IPV4_KINDS) for other in IPV4_KINDS[at:]]

    with ThreadPoolExecutor(16) as threads:
        work = [threads.submit(check_nat, firsts[kind]) for kind in BEHAVIOURS]
        work += [threads.submit(check_ipv6, firsts[kind]) for kind in IPV6_KINDS]
        work += [threads.submit(check_punch, *pair) for pair in pairs]
        work += [
            threads.submit(check_turn, firsts["symmetric"]),
            threads.submit(check_turn, firsts["udp_blocked"], "-t"),
        ]
    for done in work:
        done.result()

    check_silent_stun(firsts["open"])
    check_port_mapping(firsts["upnp"])
    for kind in ("port_restricted", "open"):
        check_faults(seconds[kind])
    return f"{len(firsts)} kinds of sites and {len(pairs)} pairs behave as they should"
