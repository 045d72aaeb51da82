"""Measures the time until a node behind a NAT is connected, after its start and after an address
change.

Run by `scripts/natlab.sh times`, which creates the lab with the sites a_KIND and b_KIND of each
kind.

`cold_start`: a node that knows one bootnode starts behind each kind of NAT. Measures the time from
the start of its process to its first overlay connection.

`rebind`: a super-node behind each kind of NAT has published two videos, and a relay behind another
NAT has fetched the first. Then the super-node's public address changes, and its NAT loses all
mappings. Measures the time until the relay has fetched the second video. Meanwhile the bootnode and
the relay are queried for the providers of the video and for the super-node's addresses, to find out
how long they return the old address. If the super-node is reachable at its site's address, they
must return it before the change. If no packet is sent to the old address, the test is invalid.
"""

import argparse
import hashlib
import json
import os
import sys
import threading
import time

from lab import Lab, say
from matrix import BEST, JOIN_LIMIT, Failed, Node, method, missed, state, stop, world_of
from results import print_result
from selftest import KINDS

# Targets in seconds, and the timeout of a case.
COLD_START = 5
CONNECTED_AGAIN = 15
FORGOTTEN = 60
LIMIT = 90
# Interval of the queries for providers in seconds.
ASK = 1
# With --brief: number of seconds without the old address in any answer after which the queries end.
QUIET = 5
MEASURES = {"cold_start": KINDS, "rebind": KINDS}
# Any type of connection is accepted before the change.
ANY = BEST["relayed"]
# The kinds that are reachable at the site's own address, which the directory then returns.
NAMED = ("open", "full_cone")
# The NAT of the relay: the most common kind in home networks.
RELAY = "port_restricted"


def cold_start(world, kind):
    """Seconds from the start of a process until it is connected, and details."""
    node = Node(world, f"b_{kind}", *world.bootnodes())
    try:
        answers, joined = node.join()
        return joined, {"arrived": True, "rpc_s": answers, "state": state(node)}
    except Failed as failure:
        return LIMIT, missed(failure)
    finally:
        stop([node])


def digest_of(path):
    """The SHA-256 of a file; None if there is none."""
    if not os.path.exists(path):
        return None
    with open(path, "rb") as file:
        return hashlib.sha256(file.read()).hexdigest()


def names(node, provider, content, address):
    """Whether `node` returns an address for the providers of a content, or for the provider itself.
    None if it does not answer."""
    found = node.rpc("content_v1_findProviders", content, 20, limit=LIMIT)
    known = node.rpc("p2p_v1_peer", provider.peer, limit=LIMIT) or {}
    if f"/{address}/" in json.dumps([found, known.get("directory")]):
        return True
    return None if found is None else False


def watch(world, lab, provider, relay, second, brief):
    """Changes the provider's address. Returns the seconds until the relay has the second video
    (None if it never does), the time when each node last returned the old address, and the last
    error."""
    content, digest, _ = second
    kind, stale = lab.sites()[provider.where].kind, lab.sites()[provider.where].address
    if kind in NAMED:
        provider.wait(
            "the directory did not return its address", JOIN_LIMIT,
            lambda: names(world.boot, provider, content, stale),
        )
    lab.do("rebind", provider.where)
    start = time.monotonic()
    stale_at, over = {}, threading.Event()
    nodes = (world.boot, relay)
    # Time of the last query to each node that did not return the old address.
    clean = {node.where: 0 for node in nodes}

    def ask(node):
        while not over.is_set():
            asked = time.monotonic() - start
            named = names(node, provider, content, stale)
            if named:
                stale_at[node.where] = round(time.monotonic() - start, 1)
            elif named is False:
                clean[node.where] = asked
            over.wait(ASK)

    # In threads of their own, since an answer may take seconds.
    asking = [
        threading.Thread(target=ask, args=(node,), daemon=True) for node in nodes
    ]
    for thread in asking:
        thread.start()
    try:
        again, complaint = fetch_again(relay, content, digest, start)
        while again is not None:
            now = time.monotonic() - start
            quiet = min(clean.values()) - max([again, *list(stale_at.values())]) > QUIET
            if now > FORGOTTEN + 2 * ASK or (brief and quiet):
                break
            time.sleep(0.05)
    finally:
        over.set()
        for thread in asking:
            thread.join()
    return again, stale_at, complaint


def fetch_again(relay, content, digest, start):
    """Repeats fetching a video until it succeeds. Returns the seconds since `start`, or None, and
    the last error."""
    source = f"/ip4/127.0.0.1/udp/9003/quic-v1/p2p/{relay.peer}"
    target = f"{relay.folder}/second"
    complaint = "the relay was still looking"
    while time.monotonic() - start < LIMIT:
        client = relay.client("content", "get", content, "--from", source, "-o", target)
        while client.poll() is None:
            if time.monotonic() - start > LIMIT:
                client.kill()
                client.communicate()
                return None, complaint
            time.sleep(0.02)
        complaint = client.communicate()[1].strip()
        if client.returncode == 0 and digest_of(target) == digest:
            return time.monotonic() - start, complaint
        time.sleep(0.05)
    return None, complaint


def rebind(world, lab, kind, brief):
    """Seconds until two nodes are connected again after the address of one changed, and details."""
    nodes = []
    try:
        provider = Node(world, f"a_{kind}", "--super-node", *world.bootnodes())
        nodes.append(provider)
        provider.join()
        first, second = world.publish(provider), world.publish(provider)
        relay = Node(world, f"b_{RELAY}", "--relay", *world.bootnodes())
        nodes.append(relay)
        seconds, before = world.cell(provider, *first[:2], relay, ANY)
        if not before["arrived"]:
            raise Failed(f"the transfer before the change failed: {before['reason']}")
        again, stale_at, complaint = watch(world, lab, provider, relay, second, brief)
        detail = {
            "before": {"fetch_s": round(seconds, 2), "method": before["method"]},
            "stale_until_s": max(stale_at.values(), default=0), "stale_told_by": stale_at,
            "states": [state(provider), state(relay)],
            "swallowed": lab.counters().get(("wan", "lab", f"swallowed_{provider.where}"), 0),
        }
        if again is None:
            return LIMIT, {**detail, **missed(complaint)}
        return again, {**detail, "arrived": True, "method": method(relay, provider)}
    except Failed as failure:
        return LIMIT, {**missed(failure), "stale_until_s": None}
    finally:
        stop(nodes)


def parse(arguments):
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh times", add_help=False)
    parser.add_argument("measures", nargs="*", metavar="MEASURE", help="cold_start, rebind")
    parser.add_argument("--kinds", default="")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--keep", action="store_true")
    parser.add_argument("--brief", action="store_true")
    parser.add_argument("--must", choices=("arrive", "target"))
    options = parser.parse_args(arguments)
    options.measures = options.measures or list(MEASURES)
    options.kinds = [kind for kind in options.kinds.split(",") if kind]
    for name, known in [(name, MEASURES) for name in options.measures] + [
        (kind, KINDS) for kind in options.kinds
    ]:
        if name not in known:
            parser.error(f"{name} is none of: {' '.join(known)}")
    return options


def main():
    if sys.argv[1:2] == ["--check"]:
        kinds = dict.fromkeys([*(parse(sys.argv[2:]).kinds or KINDS), RELAY])
        print(*(f"{side}_{kind}={kind}" for kind in kinds for side in "ab"))
        return
    lab, options = Lab(sys.argv[1], sys.argv[2]), parse(sys.argv[3:])
    lost, late, idle, started = False, False, [], []
    with world_of(lab, options.keep, turn=False) as world:
        world.start_boot(started)
        for name in options.measures:
            target = COLD_START if name == "cold_start" else CONNECTED_AGAIN
            cases = {}
            for kind in options.kinds or MEASURES[name]:
                if name == "cold_start":
                    seconds, detail = cold_start(world, kind)
                else:
                    seconds, detail = rebind(world, lab, kind, options.brief)
                cases[kind] = {"seconds": round(seconds, 2), **detail}
                outcome = detail.get("reason") if not detail["arrived"] else f"{seconds:.1f} s"
                stale = detail.get("stale_until_s")
                last_returned = detail.get("stale_told_by", {}).items()
                after = "".join(f", {node} returned the old address until {at} s" for node, at in last_returned)
                say(f"  {name}.{kind}: {outcome}{after}")
                lost |= not detail["arrived"] or (stale or 0) > FORGOTTEN
                late |= seconds > target
                if detail.get("swallowed") == 0:
                    idle.append(f"{name}.{kind}")
            worst = max(case["seconds"] for case in cases.values())
            if options.json:
                print_result(f"nat.{name}_s", worst, "s", target, cases)
            else:
                print(f"nat.{name}_s: {worst} s at most (target: {target} s)", flush=True)
        stop(started)
    for what in idle:
        say(f"invalid test, no packet was sent to the old address: {what}")
    missed_it = {"arrive": lost, "target": lost or late}.get(options.must)
    sys.exit(1 if idle or missed_it else 0)


if __name__ == "__main__":
    main()
