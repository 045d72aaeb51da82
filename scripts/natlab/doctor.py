"""Runs `nsn-node doctor` behind each kind of NAT and checks its report.

Run by `scripts/natlab.sh doctor`, which creates the lab with a site a_KIND of each kind. A node
that knows one bootnode, a STUN server and a TURN server starts on each site, all at the same time.
Once `p2p_v1_natStatus` is stable, `nsn-node doctor --json` runs on the node's host. The report must
have the right findings on the NAT, and the command the right exit status.
"""

import argparse
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from lab import BOOT, Lab, say
from matrix import (
    JOIN_LIMIT, RPC_PORT, START_LIMIT, Failed, Node, idle_faults, stop, world_of,
)

# Timeout in seconds for a stable NAT status once the node answers. An allocation over TCP begins
# after one over UDP has failed, which takes 7.5 s, and seven nodes share the cores.
SETTLE_LIMIT = 45
# Timeout of the doctor in seconds. It queries the node twice, with a timeout of 10 s each.
EXAMINE_LIMIT = 30


@dataclass
class Wanted:
    """Expected findings for a kind of NAT."""

    state: str
    verdict: str
    # Part of the text of the finding `reachability`.
    says: str
    # Type of the NAT in the facts of `nat_type`.
    nat: str
    # Part of the text of the finding `turn`.
    turn: str


CONE = Wanted(
    "cone", "warning", "a NAT or firewall that allows hole punching", "cone", "(over UDP"
)
EXPECTED = {
    "open": Wanted(
        "public", "ok", "at its own public address (confirmed by dial-back", "none",
        "not needed now",
    ),
    "full_cone": Wanted(
        "cone", "ok", "through a NAT with endpoint-independent filtering", "full_cone", "(over UDP"
    ),
    "port_restricted": CONE,
    "symmetric": Wanted(
        "symmetric", "warning", "a symmetric NAT", "symmetric",
        "(over UDP",
    ),
    "double": CONE,
    "udp_blocked": Wanted(
        "udp_blocked", "warning", "outgoing UDP is blocked", "udp_blocked", "(over TCP"
    ),
    "upnp": Wanted(
        "mapped", "ok", "through a port mapping on its router (confirmed by dial-back",
        "cone", "not needed now",
    ),
}

# A TCP dial that loses against QUIC opens a full cone before any peer has reported the address. The node cannot tell
# that from a forwarded port.
OPENED_FULL_CONE = replace(EXPECTED["upnp"], nat="full_cone")


def looks_forwarded(status: dict) -> bool:
    """Whether a node behind a full cone is reached at a TCP address that no peer has reported."""
    return status["nat"] == "full_cone" and any(
        "/tcp/" in address["address"] and address["reached_by"] and not address["observed_by"]
        for address in status["addresses"]
    )


def settled(status, wanted):
    """Whether the NAT status of a node is complete, as far as the doctor uses it."""
    if status["state"] in ("unknown", "offline") or status["nat"] == "unknown":
        return False
    if any(server["last"] is None for server in status["stun"]):
        return False
    # The router's answers to port mapping requests. Every node sends some, and a timeout takes
    # seconds.
    asked = [ask["last"] for ask in status["mapping_asks"]]
    is_mapped = "mapped" in asked or looks_forwarded(status)
    if not asked or None in asked or is_mapped != (status["state"] == "mapped"):
        return False
    # The node must be reached directly, or have a relay reservation if its NAT does not allow that.
    reached = any(address["reached_by"] for address in status["addresses"])
    if not (reached if wanted.verdict == "ok" else status["reservations"]):
        return False
    # An allocation made before the state was known is released after it.
    turn = status["turn"] or {}
    needed = status["state"] not in ("public", "mapped")
    return turn.get("wanted") == needed == (turn.get("relayed") is not None)


def wait_settled(node, wanted):
    """Waits for a stable NAT status, and for a peer in the block network, whose absence is a
    problem to the doctor. Returns the seconds since the start of the node's process."""
    last = {}

    def found():
        last.update(node.rpc("p2p_v1_natStatus") or {})
        return last if last and settled(last, wanted) else None

    node.wait("did not answer over RPC", START_LIMIT, lambda: node.rpc("p2p_v1_natStatus"))
    try:
        node.wait("had no stable NAT status", SETTLE_LIMIT, found)
    except Failed as failure:
        raise Failed(f"{failure}; last status: {json.dumps(last)}") from None
    node.wait(
        "had no peer in the block network", JOIN_LIMIT,
        lambda: (node.rpc("system_health") or {}).get("peers"),
    )
    return round(time.monotonic() - node.started, 2)


def examine(node):
    """Runs the doctor on the node's host. Returns its report and exit status."""
    url = f"http://127.0.0.1:{RPC_PORT}"
    client = node.client("doctor", "--json", "--rpc-url", url)
    try:
        output, complaint = client.communicate(timeout=EXAMINE_LIMIT)
    except subprocess.TimeoutExpired:
        client.kill()
        client.communicate()
        raise Failed(f"the doctor took more than {EXAMINE_LIMIT} s") from None
    try:
        return json.loads(output), client.returncode
    except ValueError:
        raise Failed(f"the doctor printed no report: {complaint.strip() or output}") from None


def differences(wanted, node, report, code):
    """Describes the differences between a report and the expected findings."""
    findings = {finding["check"]: finding for finding in report["findings"]}
    nothing = {"verdict": "nothing", "says": "", "facts": {}}
    reach, kind, turn = (
        findings.get(check, nothing) for check in ("reachability", "nat_type", "turn")
    )
    problems = [check for check, each in findings.items() if each["verdict"] == "problem"]
    found = []

    def expect(what, is_so, instead):
        if not is_so:
            found.append(f"{what}: {instead}")

    expect("another node answered", report["node"]["peer_id"] == node.peer, report["node"])
    state = reach["facts"].get("state")
    expect(f"the state is not {wanted.state}", state == wanted.state, state)
    expect(f"reachability is not {wanted.verdict}", reach["verdict"] == wanted.verdict, reach)
    expect(f"reachability does not contain '{wanted.says}'", wanted.says in reach["says"], reach["says"])
    if wanted.verdict == "warning":
        relayed = "it is reachable through" in reach["says"]
        expect("reachability names no circuit relay", relayed, reach["says"])
        expect("reachability has no advice", "UDP 9000" in (reach.get("do") or ""), reach)
    nat = kind["facts"].get("nat")
    expect(f"nat_type is not {wanted.nat}", nat == wanted.nat, nat)
    good = turn["verdict"] == "ok" and wanted.turn in turn["says"]
    expect(f"turn is not ok, or does not contain '{wanted.turn}'", good, turn)
    expect("there is a problem", not problems, [findings[check] for check in problems])
    expect("the exit status is not 0", code == 0, code)
    return found


def one(world, kind, nodes):
    """Tests one kind. Returns whether the report was right, and details."""
    detail = {}
    try:
        node = Node(world, f"a_{kind}", *world.bootnodes())
        nodes.append(node)
        detail["settled_s"] = wait_settled(node, EXPECTED[kind])
        begun = time.monotonic()
        report, detail["exit"] = examine(node)
        detail["took_s"] = round(time.monotonic() - begun, 2)
        for finding in report["findings"]:
            if finding["check"] == "reachability":
                detail.update(verdict=finding["verdict"], says=finding["says"])
        detail["summary"] = report["summary"]
        is_opened = kind == "full_cone" and looks_forwarded(node.rpc("p2p_v1_natStatus"))
        wanted = OPENED_FULL_CONE if is_opened else EXPECTED[kind]
        detail["wrong"] = differences(wanted, node, report, detail["exit"])
    except Failed as failure:
        detail["wrong"] = [str(failure)]
    return not detail["wrong"], detail


def parse(arguments):
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh doctor", add_help=False)
    parser.add_argument("kinds", nargs="*", metavar="KIND")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args(arguments)
    options.kinds = list(dict.fromkeys(options.kinds)) or list(EXPECTED)
    for kind in options.kinds:
        if kind not in EXPECTED:
            parser.error(f"{kind} is none of: {' '.join(EXPECTED)}")
    return options


def show(kind, good, detail, as_json):
    if as_json:
        print(json.dumps({"check": f"doctor.{kind}", "ok": good, "detail": detail}), flush=True)
    elif "says" in detail:
        after = f"{detail['settled_s']:.0f} s after its start, exit status {detail['exit']}"
        print(f"{kind}: {detail['verdict']}, {after}: {detail['says']}", flush=True)
    for wrong in detail["wrong"]:
        say(f"FAILED: {kind}: {wrong}")


def main():
    if sys.argv[1:2] == ["--check"]:
        print(*(f"a_{kind}={kind}" for kind in parse(sys.argv[2:]).kinds))
        return
    lab, options = Lab(sys.argv[1], sys.argv[2]), parse(sys.argv[3:])
    nodes, failed = [], 0
    # Only one STUN server, so that the node needs its alternate address to detect the mapping. The
    # TURN server only affects the finding on TURN.
    with world_of(lab, options.keep, turn=True, stun=(BOOT,)) as world:
        world.start_boot(nodes)
        with ThreadPoolExecutor(max_workers=len(options.kinds)) as pool:
            running = [(kind, pool.submit(one, world, kind, nodes)) for kind in options.kinds]
            for kind, done in running:
                good, detail = done.result()
                show(kind, good, detail, options.json)
                failed += not good
        stop(nodes)
    idle = idle_faults(lab, {f"a_{kind}" for kind in options.kinds}, False)
    for what in idle:
        say(f"invalid test, this had no effect on any node: {what}")
    sys.exit(1 if failed or idle else 0)


if __name__ == "__main__":
    main()
