"""The time until a node behind each kind of NAT is connected: after its start, and after a change of its address."""

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from network import Lab, until
from results import Result

from nat.internet import BOOT, BOOT_SECOND
from nat.kinds import IPV4_KINDS
from nat.matrix import COMMONEST, fetch
from nat.world import JOIN_LIMIT, Film, Node, World

# Targets in seconds, and the limit for a film.
COLD_START = 5
CONNECTED_AGAIN = 15
FORGOTTEN = 60
LIMIT = 90
# Seconds without the old address in any answer after which a quick run ends.
QUIET = 5
# The kinds that are reachable at the site's own address, which the directory then returns.
NAMED = ("open", "full_cone")


def cold_start(world: World, kind: str) -> float:
    return world.start(world.site(kind)).age()


def names(asked: Node, provider: Node, film: Film, address: str) -> bool:
    """Whether a node returns an address for the providers of a film, or for the provider itself."""
    found = asked.answer("content_v1_findProviders", film.id, 20)
    known = asked.rpc("p2p_v1_peer", provider.peer) or {}
    return f"/{address}/" in json.dumps([found.get("result"), known.get("directory")])


def rebind(world: World, kind: str) -> float:
    """A relay fetches a second film from a super-node whose address has changed. The old one must be forgotten."""
    provider = world.start(world.site(kind), "--super-node")
    first, second = provider.publish_new(), provider.publish_new()
    relay = world.start(world.site(COMMONEST), "--relay")
    fetch(relay, first, LIMIT)
    old = provider.site.address
    if kind in NAMED:
        until("the address in the directory", lambda: names(world.boot, provider, second, old), JOIN_LIMIT)

    provider.site.rebind()
    changed = time.monotonic()

    def last_named(asked: Node) -> float:
        last = 0.0
        while (now := time.monotonic() - changed) < FORGOTTEN + 2 and not (world.lab.is_quick and now > last + QUIET):
            last = time.monotonic() - changed if names(asked, provider, second, old) else last
            time.sleep(1)
        return last

    with ThreadPoolExecutor() as threads:
        stale = threads.map(last_named, (world.boot, relay))
        fetch(relay, second, LIMIT)
        seconds = time.monotonic() - changed
    assert max(stale) <= FORGOTTEN, f"the old address of {kind} is still returned"
    assert world.router.counted("stale"), "no packet was sent to the old address"
    return seconds


def slowest(measure: Callable[[World, str], float], target: float, lab: Lab) -> list[Result]:
    seconds = {}
    for kind in ["full_cone"] if lab.is_quick else IPV4_KINDS:
        with lab.part(kind) as part:
            seconds[kind] = measure(World(part, stun=(BOOT, BOOT_SECOND)).start_bootnode(), kind)
    return [Result("worst_s", max(seconds.values()), "s", at_most=target, detail=seconds)]
