"""Checks the lab: mapping and filtering of each NAT, hole punching between them, the servers, and
each fault.

Run by `scripts/natlab.sh selftest`, which creates the lab with the sites KIND_1 and KIND_2 of each
kind. Prints one JSON object per check. The exit status is 1 if a check failed.
"""

import json
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import stun
from lab import BOOT, BOOT_IPV6, BOOT_SECOND, STUN_PORT, TURN_PASSWORD, TURN_USER, Lab, receive, say

# Expected mapping and filtering behaviour (RFC 4787) of each kind, and whether it preserves ports.
EXPECTED = {
    "open": ("endpoint_independent", "endpoint_independent", True),
    "full_cone": ("endpoint_independent", "endpoint_independent", True),
    "port_restricted": ("endpoint_independent", "address_and_port_dependent", False),
    "symmetric": ("address_and_port_dependent", "address_and_port_dependent", False),
    "double": ("endpoint_independent", "address_and_port_dependent", False),
    "udp_blocked": ("blocked", "blocked", False),
    "upnp": ("endpoint_independent", "address_and_port_dependent", False),
    "cloud": ("endpoint_independent", "endpoint_independent", True),
}

# The kinds of the matrix that have IPv4 alone.
KINDS = [kind for kind in EXPECTED if kind not in ("upnp", "cloud")]

# The kinds with IPv6, each with the kind that it is like by IPv4, if it has that.
IPV6_KINDS = {"ipv6": None, "dual_stack": "open", "ds_lite": "port_restricted"}

# Time in seconds to wait for packets that must not arrive. The lab has no latency.
ABSENT = 0.4

# Duration of hole punching, and interval of the packets, in seconds.
PUNCHING = 1.5
PUNCH_EVERY = 0.1


def punchable(a, b):
    """Whether UDP hole punching works between two kinds, if each side knows the other's reflexive
    address.

    A symmetric NAT uses another port for the peer than for the server. Its packets only arrive if
    the peer's NAT does not filter by port.
    """
    if "udp_blocked" in (a, b):
        return False
    filters_ports = [EXPECTED[kind][1] == "address_and_port_dependent" for kind in (a, b)]
    return not ("symmetric" in (a, b) and all(filters_ports))


class Checks:
    """Results of the checks."""

    def __init__(self):
        self.failed = 0
        self.done = 0
        self.lock = threading.Lock()

    def expect(self, name, measured, expected, **detail):
        self.hold(name, measured == expected, measured=measured, expected=expected, **detail)

    def hold(self, name, good, **detail):
        with self.lock:
            self.done += 1
            self.failed += not good
            print(json.dumps({"check": name, "ok": good, "detail": detail}), flush=True)
            if not good:
                say(f"FAILED: {name}: {json.dumps(detail)}")


# ---- NATs ---------------------------------------------------------------------------------------


def by_sockets(lab, where):
    """Mapping and filtering behaviour of the NAT of `where`, measured by four sockets on the
    internet."""
    boot = [lab.udp("boot", address) for address in (BOOT, BOOT_SECOND) for _ in range(2)]
    first, same_address, other_address, other_both = boot
    try:
        with lab.udp(where) as sock:
            local = sock.getsockname()[1]
            seen = [seen_by(sock, server) for server in (first, other_address, other_both)]
        if None in seen:
            return {"mapping": "blocked", "filtering": "blocked", "kept": False}
        with lab.udp(where) as sock:
            mapped = seen_by(sock, first)
            for server in (same_address, other_address):
                server.sendto(b"unsolicited", mapped)
            arrived = set()
            while got := receive(sock, ABSENT):
                arrived.add(got[1])
        if other_address.getsockname() in arrived:
            filtering = "endpoint_independent"
        elif same_address.getsockname() in arrived:
            filtering = "address_dependent"
        else:
            filtering = "address_and_port_dependent"
        return {
            "mapping": stun.mapping_of(*seen),
            "filtering": filtering,
            "kept": seen[0][1] == local,
            "seen": seen,
        }
    finally:
        for sock in boot:
            sock.close()


def seen_by(sock, server):
    """The address at which `server`, another socket of this process, sees `sock`; None if nothing
    arrives."""
    token = os.urandom(8)
    sock.sendto(token, server.getsockname())
    while got := receive(server, ABSENT):
        if got[0] == token:
            return got[1]
    return None


def check_nat(lab, checks, site):
    mapping, filtering, kept = EXPECTED[site.kind]
    seen = by_sockets(lab, site.name)
    checks.expect(f"nat.{site.kind}.mapping", seen["mapping"], mapping, seen=seen.get("seen"))
    checks.expect(f"nat.{site.kind}.filtering", seen["filtering"], filtering)
    checks.expect(f"nat.{site.kind}.port_kept", seen["kept"], kept)
    if mapping != "blocked":
        addresses = {address for address, _ in seen.get("seen", [])}
        checks.expect(f"nat.{site.kind}.address", sorted(addresses), [site.address])
    if mapping != "blocked" and site.kind != "open":
        with lab.udp(site.name) as one, lab.udp(site.name) as two, lab.udp("boot", BOOT) as server:
            mapped = seen_by(one, server)
            checks.expect(f"nat.{site.kind}.hairpin", reached(two, one, mapped), False)
    found = stun.behaviour(lab, site.name, (BOOT, STUN_PORT))
    by_coturn = {key: found[key] for key in ("mapping", "filtering")}
    checks.expect(
        f"nat.{site.kind}.by_stun", by_coturn, {"mapping": mapping, "filtering": filtering}
    )


def check_tcp(lab, checks, site):
    """Outgoing TCP connections work; unsolicited incoming ones are dropped, not refused."""
    with lab.tcp("boot") as server:
        server.bind((BOOT, 0))
        server.listen(1)
        server.settimeout(3)
        with lab.tcp(site.name) as client:
            client.settimeout(3)
            try:
                client.connect(server.getsockname())
                accepted, seen = server.accept()
                accepted.close()
                outcome = seen[0]
            except OSError as error:
                outcome = repr(error)
    checks.expect(f"nat.{site.kind}.tcp_out", outcome, site.address)
    if site.kind == "open":
        return
    with lab.tcp("boot") as stranger:
        stranger.settimeout(ABSENT)
        try:
            stranger.connect((site.address, 9000))
            outcome = "connected"
        except TimeoutError:
            outcome = "dropped"
        except OSError as error:
            outcome = repr(error)
    checks.expect(f"nat.{site.kind}.tcp_in", outcome, "dropped")


def check_punch(lab, checks, a, b):
    """Tries UDP hole punching through both NATs, and compares the outcome with `punchable`."""
    with lab.udp("boot", BOOT) as server, lab.udp(a.name) as one, lab.udp(b.name) as two:
        targets = {one: seen_by(two, server), two: seen_by(one, server)}
        reached_by = set()
        until = time.monotonic() + PUNCHING
        while time.monotonic() < until and len(reached_by) < 2:
            for sock, other in targets.items():
                if other:
                    sock.sendto(b"punch", other)
            pause = time.monotonic() + PUNCH_EVERY
            for sock in (one, two):
                while got := receive(sock, max(0.001, (pause - time.monotonic()) / 2)):
                    # A packet from an unexpected port is answered at that port.
                    reached_by.add(sock)
                    targets[sock] = got[1]
                    if len(reached_by) == 2:
                        break
    expected = punchable(a.kind, b.kind)
    checks.expect(f"punch.{a.kind}.{b.kind}", len(reached_by) == 2, expected)


# ---- servers ------------------------------------------------------------------------------------


def check_stun_dead(lab, checks):
    """Without STUN, TURN keeps working, and STUN can be resumed."""
    lab.do("kill-stun")
    with lab.udp("open_1") as sock:
        checks.expect("stun.killed", stun.bind(sock, (BOOT, STUN_PORT)), None)
    check_turn(lab, checks, "turn.while_stun_is_dead", "open_1")
    silenced = lab.counters().get(("boot", "stun_dead", "silenced"), 0)
    checks.hold("stun.killed.fired", silenced > 0, packets=silenced)
    lab.do("revive-stun")
    with lab.udp("open_1") as sock:
        checks.hold("stun.revived", stun.bind(sock, (BOOT, STUN_PORT)) is not None)


def check_turn(lab, checks, name, where, *options):
    """Makes two allocations on coturn and sends datagrams between them in both directions."""
    status, output = lab.run(
        where, "turnutils_uclient", "-u", TURN_USER, "-w", TURN_PASSWORD,
        "-y", "-c", "-m", "1", "-n", "5", "-l", "160", *options, BOOT,
    )
    good = status == 0 and "Total lost packets 0" in output and "tot_recv_msgs=10" in output
    checks.hold(name, good, status=status, output=output.splitlines()[-6:])


def check_upnp(lab, checks, site):
    """A port mapping by UPnP works until it is removed."""
    port = 7001
    status, output = lab.run(
        site.name, "upnpc", "-e", "natlab", "-a", site.inside, str(port), str(port), "udp", "120"
    )
    good = status == 0 and site.address in output
    checks.hold("upnp.mapped", good, output=output.splitlines()[-4:])
    with lab.udp(site.name, port=port) as inside, lab.udp("boot", BOOT) as stranger:
        checks.expect("upnp.reached", reached(stranger, inside, (site.address, port)), True)
        lab.run(site.name, "upnpc", "-d", str(port), "udp")
        # From another address, since the NAT still accepts packets of the first connection.
        with lab.udp("boot", BOOT_SECOND) as later:
            checks.expect("upnp.removed", reached(later, inside, (site.address, port)), False)


def check_pmp(lab, checks, site):
    """A port mapping by NAT-PMP works (RFC 6886, 3.3)."""
    port = 7002
    with lab.udp(site.name, port=port) as inside, lab.udp("boot", BOOT) as stranger:
        with lab.udp(site.name) as asking:
            asking.sendto(struct.pack("!BBxxHHI", 0, 1, port, port, 120), (site.router, 5351))
            got = receive(asking, 2)
        answer = struct.unpack("!BBHIHHI", got[0]) if got and len(got[0]) == 16 else None
        mapped = answer is not None and answer[:3] == (0, 129, 0) and answer[5]
        checks.hold("pmp.mapped", bool(mapped), answer=answer)
        target = (site.address, mapped or port)
        checks.expect("pmp.reached", reached(stranger, inside, target), True)


def check_pcp(lab, checks, site):
    """A port mapping by PCP works (RFC 6887, 11.1)."""
    port, nonce = 7003, os.urandom(12)

    def mapped_v6(address):
        return b"\0" * 10 + b"\xff\xff" + socket.inet_aton(address)

    head = struct.pack("!BBxxI", 2, 1, 120) + mapped_v6(site.inside)
    body = nonce + struct.pack("!BxxxHH", socket.IPPROTO_UDP, port, port) + mapped_v6("0.0.0.0")
    with lab.udp(site.name, port=port) as inside, lab.udp("boot", BOOT) as stranger:
        with lab.udp(site.name) as asking:
            asking.sendto(head + body, (site.router, 5351))
            got = receive(asking, 2)
        answer = got[0] if got and len(got[0]) >= 60 else b"\0" * 60
        result, external = answer[3], struct.unpack_from("!H", answer, 42)[0]
        good = answer[:2] == b"\x02\x81" and result == 0 and answer[24:36] == nonce
        checks.hold("pcp.mapped", good and answer[44:60] == mapped_v6(site.address), result=result)
        target = (site.address, external)
        checks.expect("pcp.reached", reached(stranger, inside, target), True)


def check_ipv6(lab, checks, site):
    """IPv6 leads out, and in unless there is a firewall, which PCP opens. IPv4 is as its kind says."""
    name, port = f"ipv6.{site.kind}", 7004
    with lab.udp(site.name, site.ipv6, port) as inside, lab.udp("boot", BOOT_IPV6) as stranger:
        checks.expect(f"{name}.in", reached(stranger, inside, (site.ipv6, port)), site.kind != "ds_lite")
        with lab.udp(site.name, site.ipv6) as other:
            checks.expect(f"{name}.out", reached(other, stranger, stranger.getsockname()), True)
            if site.kind == "ds_lite":
                own = socket.inet_pton(socket.AF_INET6, site.ipv6)
                body = os.urandom(12) + struct.pack("!BxxxHH", socket.IPPROTO_UDP, port, port) + own
                other.sendto(struct.pack("!BBxxI", 2, 1, 120) + own + body, (site.ipv6[:-1] + "1", 5351))
                receive(other, 2)
                checks.expect(f"{name}.pcp", reached(stranger, inside, (site.ipv6, port)), True)
    if like := IPV6_KINDS[site.kind]:
        checks.expect(f"{name}.ipv4", by_sockets(lab, site.name)["filtering"], EXPECTED[like][1])
    else:
        checks.expect(f"{name}.ipv4", lab.run(site.name, "ip", "-4", "route")[1], "")


def reached(stranger, inside, target):
    """Whether an unsolicited datagram to `target` arrives at the socket `inside`."""
    token = os.urandom(8)
    stranger.sendto(token, target)
    while got := receive(inside, ABSENT):
        if got[0] == token:
            return True
    return False


# ---- faults -------------------------------------------------------------------------------------


def check_rebind(lab, checks, where):
    """The mappings are cleared, the address changes, and packets to the old one are dropped."""
    kind = lab.sites()[where].kind
    with lab.udp(where) as sock, lab.udp("boot", BOOT) as server:
        before = seen_by(sock, server)
        if kind != "open":
            lab.do("rebind", where, "mapping")
            after = seen_by(sock, server)
            checks.hold(
                f"rebind.{kind}.mapping", after[0] == before[0] and after[1] != before[1],
                before=before, after=after,
            )
            before = after
        new = lab.do("rebind", where).strip()
        after = seen_by(sock, server)
        checks.hold(
            f"rebind.{kind}.address", after is not None and after[0] == new != before[0],
            before=before, after=after, new=new,
        )
        checks.expect(f"rebind.{kind}.stale", reached(server, sock, before), False)
        swallowed = lab.counters().get(("wan", "lab", f"swallowed_{where}"), 0)
        checks.hold(f"rebind.{kind}.fired", swallowed > 0, packets=swallowed)


def check_black_hole(lab, checks, where):
    """A connection to the black hole gets no response, not even an error."""
    before = lab.counters().get(("wan", "lab", "black_hole"), 0)
    with lab.tcp(where) as sock:
        sock.settimeout(ABSENT)
        try:
            sock.connect(("11.250.3.4", 9000))
            outcome = "connected"
        except TimeoutError:
            outcome = "silence"
        except OSError as error:
            outcome = repr(error)
    checks.expect("black_hole.tcp", outcome, "silence")
    swallowed = lab.counters().get(("wan", "lab", "black_hole"), 0) - before
    checks.hold("black_hole.fired", swallowed > 0, packets=swallowed)


def check_loss(lab, checks, where):
    """Half of 400 datagrams are lost, within five standard deviations."""
    sent = 400
    lab.do("loss", where, "50")
    with lab.udp(where) as sock, lab.udp("boot", BOOT) as server:
        for _ in range(sent):
            sock.sendto(b"x", server.getsockname())
        arrived = 0
        while receive(server, ABSENT):
            arrived += 1
    lost = lab.counters().get(("wan", f"loss_{where}", "lost"), 0)
    lab.do("loss", where, "0")
    checks.hold("loss.half", 148 < arrived < 252, sent=sent, arrived=arrived)
    # ARP requests are lost and counted too.
    checks.hold("loss.fired", 0 <= lost - (sent - arrived) <= 10, lost=lost, missing=sent - arrived)


def check_rate(lab, checks, where):
    """The bandwidth in each direction is the configured one."""
    kbit, amount = 4000, 500_000
    lab.do("rate", where, str(kbit))
    with lab.tcp("boot") as server:
        server.bind((BOOT, 0))
        server.listen(1)
        server.settimeout(5)
        with lab.tcp(where) as client:
            client.settimeout(10)
            client.connect(server.getsockname())
            accepted, _ = server.accept()
            for name, source, sink in (("up", client, accepted), ("down", accepted, client)):
                source.settimeout(10)
                sink.settimeout(10)
                start = time.monotonic()
                sender = threading.Thread(target=source.sendall, args=(b"x" * amount,))
                sender.start()
                left = amount
                while left > 0:
                    left -= len(sink.recv(65536))
                measured = amount * 8 / 1000 / (time.monotonic() - start)
                sender.join()
                checks.hold(f"rate.{name}", 0.5 * kbit < measured < 1.2 * kbit,
                            kbit=round(measured), set=kbit)
            accepted.close()


# ---- the lab itself -----------------------------------------------------------------------------


def check_isolation(lab, checks, machine_before):
    """The lab cannot reach the machine, and the machine's own network is unchanged."""
    own = subprocess.run(
        ["ip", "-o", "-4", "address", "show", "scope", "global"],
        stdout=subprocess.PIPE, check=True, text=True,
    ).stdout.split()
    # Listens on all addresses of the machine.
    with socket.socket() as server:
        server.bind(("0.0.0.0", 0))
        server.listen(8)
        server.setblocking(False)
        port = server.getsockname()[1]
        addresses = [word.split("/")[0] for word in own if "/" in word] + ["127.0.0.1"]
        for where in ("open_1", "port_restricted_1", "boot"):
            for address in addresses:
                with lab.tcp(where) as sock:
                    sock.settimeout(ABSENT)
                    reached_it = sock.connect_ex((address, port)) == 0
                checks.expect("isolation.machine", reached_it, False, where=where, address=address)
    with open(machine_before) as file:
        before = file.read()
    after = lab.do("machine")
    checks.hold("isolation.untouched", before == after, before=before[-300:], after=after[-300:])


def check_leftovers(lab, checks):
    """Several labs can run at once, and a new lab removes those whose process has exited."""
    first = subprocess.run(
        [lab.script, "up", "x=symmetric"], stdout=subprocess.PIPE, check=True, text=True
    ).stdout.strip()
    # An exited process, with a start time that no process has.
    with open(f"{os.path.dirname(lab.folder)}/{first}/owner", "w") as file:
        file.write(f"{first} 1\n")
    second = subprocess.run(
        [lab.script, "up", "y=open"], stdout=subprocess.PIPE, check=True, text=True
    ).stdout.strip()
    left = [name for name in os.listdir("/run/netns") if name.startswith(f"nsnlab-{first}-")]
    checks.expect("lab.leftovers", left, [])
    subprocess.run([lab.script, "--lab", second, "down"], check=True)
    left = [name for name in os.listdir("/run/netns") if name.startswith(f"nsnlab-{second}-")]
    checks.expect("lab.down", left, [])
    checks.hold("lab.several", lab.namespace("boot") in os.listdir("/run/netns"))


def check_fired(lab, checks):
    """The rules of each NAT were applied, by their packet counters."""
    counted = lab.counters()
    for kind in EXPECTED:
        if kind == "open":
            continue
        where = f"{kind}_1.nat"
        names = ["translated", "unsolicited_tcp"]
        names += ["blocked_udp"] if kind == "udp_blocked" else ["unsolicited_udp"]
        names += ["asked_nobody"] if kind == "full_cone" else []
        for name in names:
            packets = counted.get((where, "lab", name), 0)
            checks.hold(f"nat.{kind}.{name}.fired", packets > 0, packets=packets)


def main():
    lab = Lab(sys.argv[1], sys.argv[2])
    checks = Checks()
    sites = lab.sites()
    firsts = [sites[f"{kind}_1"] for kind in EXPECTED]
    # Run concurrently, since they mostly wait.
    with ThreadPoolExecutor(max_workers=16) as pool:
        work = [pool.submit(check_nat, lab, checks, site) for site in firsts]
        work += [pool.submit(check_tcp, lab, checks, site) for site in firsts]
        for each in work:
            each.result()
        # An unsolicited datagram to an unmapped port.
        with lab.udp("boot", BOOT) as stranger:
            for site in firsts:
                stranger.sendto(b"unsolicited", (site.address, 9))
        work = [
            pool.submit(check_punch, lab, checks, sites[f"{a}_1"], sites[f"{b}_2"])
            for at, a in enumerate(KINDS) for b in KINDS[at:]
        ]
        # turnutils_uclient always takes six seconds.
        work.append(pool.submit(check_turn, lab, checks, "turn.udp.symmetric", "symmetric_1"))
        work.append(
            pool.submit(check_turn, lab, checks, "turn.tcp.udp_blocked", "udp_blocked_1", "-t")
        )
        for each in work:
            each.result()
    for kind in IPV6_KINDS:
        check_ipv6(lab, checks, sites[f"{kind}_1"])
    check_stun_dead(lab, checks)
    for check in (check_upnp, check_pmp, check_pcp):
        check(lab, checks, sites["upnp_1"])
    check_fired(lab, checks)
    check_rebind(lab, checks, "port_restricted_2")
    check_rebind(lab, checks, "open_2")
    check_black_hole(lab, checks, "symmetric_2")
    check_loss(lab, checks, "open_1")
    check_rate(lab, checks, "full_cone_2")
    check_leftovers(lab, checks)
    check_isolation(lab, checks, sys.argv[3])
    say(f"{checks.done - checks.failed} of {checks.done} checks passed")
    sys.exit(1 if checks.failed else 0)


if __name__ == "__main__":
    main()
