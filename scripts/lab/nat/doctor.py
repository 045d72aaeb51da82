"""Checks what `nsn-node doctor` says behind each kind of NAT, once the node's NAT status is stable."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Any

from network import Lab, require, until

from nat.internet import BOOT, Site
from nat.world import JOIN_LIMIT, SETTLE_LIMIT, World


@dataclass(frozen=True)
class Wanted:
    """`says` is a part of the finding `reachability`, and `turn` of that of this name."""

    state: str
    verdict: str
    says: str
    nat: str
    turn: str = "(over UDP"


CONE = Wanted("cone", "warning", "a NAT or firewall that allows hole punching", "cone")
MAPPED = Wanted(
    "mapped", "ok", "through a port mapping on its router (confirmed by dial-back", "cone", "not needed now"
)
EXPECTED = {
    "open": Wanted("public", "ok", "at its own public address (confirmed by dial-back", "none", "not needed now"),
    "full_cone": Wanted("cone", "ok", "through a NAT with endpoint-independent filtering", "full_cone"),
    "port_restricted": CONE,
    "symmetric": Wanted("symmetric", "warning", "a symmetric NAT", "symmetric"),
    "double": CONE,
    "udp_blocked": Wanted("udp_blocked", "warning", "outgoing UDP is blocked", "udp_blocked", "(over TCP"),
    "upnp": MAPPED,
}


def looks_forwarded(status: Any) -> bool:
    """A TCP dial that loses against QUIC opens a full cone before any peer has reported the address. The node cannot
    tell that from a forwarded port."""
    return status["nat"] == "full_cone" and any(
        "/tcp/" in it["address"] and it["reached_by"] and not it["observed_by"] for it in status["addresses"]
    )


def require_settled(status: Any, wanted: Wanted) -> bool:
    """Fails until a NAT status is complete, as far as the doctor uses it."""
    is_known = status["state"] not in ("unknown", "offline") and status["nat"] != "unknown"
    # Each node asks its router for mappings, and a timeout takes seconds.
    asked = [it["last"] for it in status["mapping_asks"]]
    has_answers = asked and None not in asked + [it["last"] for it in status["stun"]]
    is_mapped = "mapped" in asked or looks_forwarded(status)
    is_reached = any(it["reached_by"] for it in status["addresses"])
    has_way_in = is_reached if wanted.verdict == "ok" else status["reservations"]
    # An allocation that was made before the state was known is released after it.
    turn = status["turn"] or {}
    needs_turn = status["state"] not in ("public", "mapped")
    has_turn = turn.get("wanted") == needs_turn == (turn.get("relayed") is not None)

    is_settled = is_known and has_answers and has_way_in and has_turn and is_mapped == (status["state"] == "mapped")
    require(is_settled, json.dumps(status))
    return True


def examine(world: World, site: Site) -> None:
    node = world.start(site)
    until(
        f"a stable status of {site.kind}", lambda: require_settled(node.nat_status(), EXPECTED[site.kind]), SETTLE_LIMIT
    )
    until("a peer in the block network", lambda: node.rpc("system_health")["peers"], JOIN_LIMIT)
    # It fails unless its exit status is 0.
    report = json.loads(node.command("doctor --json", seconds=30))
    wanted = replace(MAPPED, nat="full_cone") if looks_forwarded(node.nat_status()) else EXPECTED[site.kind]

    findings = {it["check"]: it for it in report["findings"]}
    reach, turn = findings["reachability"], findings["turn"]
    assert report["node"]["peer_id"] == node.peer, report
    assert (reach["facts"]["state"], reach["verdict"]) == (wanted.state, wanted.verdict), reach
    assert wanted.says in reach["says"], reach
    assert wanted.verdict == "ok" or ("it is reachable through" in reach["says"] and "UDP 9000" in reach["do"]), reach
    assert findings["nat_type"]["facts"]["nat"] == wanted.nat, findings["nat_type"]
    assert turn["verdict"] == "ok" and wanted.turn in turn["says"], turn
    assert all(it["verdict"] != "problem" for it in findings.values()), findings
    site.check_nat_was_used()


def each_kind(lab: Lab) -> str:
    # With only one STUN server, a node needs its second address to detect the mapping.
    world = World(lab, stun=(BOOT,), has_turn=True).start_bootnode()
    sites = [world.site(kind) for kind in EXPECTED]
    with ThreadPoolExecutor(len(sites)) as threads:
        list(threads.map(lambda site: examine(world, site), sites))
    return f"the right findings behind {len(sites)} kinds of NAT"
