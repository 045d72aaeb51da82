"""How a node without a configured rate shares an uplink of 20 Mbit/s.

It is a super-node and one of two validators. Ten viewers in ten networks play a film of 1 Mbit/s over HTTP. A greedy
one downloads with 50 connections, over HTTP or over QUIC with a key for each.
"""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from network import MBIT, Lab, until
from results import Result
from servers import HTTP_PORT, Link
from viewers import Player

from nat.internet import BOOT, Site
from nat.uplink import FILM_BYTES
from nat.world import JOIN_LIMIT, Node, World, validator

LINE_MBIT = 20
VIEWERS = 10
CONNECTIONS = 50
# Seconds between the start of one side and that of the other, and for which both run.
HEAD_START = 8
DURATION = 30
# Seconds until a viewer must play beside the greedy one. Before that one comes, a new node first has to find its rate.
MAX_START = 4


def sent_bytes(site: Site) -> int:
    return int(site.run("awk", "/eth0/ { print $10 }", "/proc/thread-self/net/dev"))


def delays_ms(home: Site, seconds: float) -> list[float]:
    """The times that datagrams from a site take through its line."""
    near = home.udp()
    far = home.internet.boot_site.udp(BOOT)
    far.settimeout(1)
    delays = []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        near.sendto(b"ping", far.getsockname())
        with suppress(TimeoutError):
            far.recv(16)
        delays.append((time.monotonic() - began) * 1000)
        time.sleep(0.1)
    return delays


def slot_of(node: Node, number: int) -> int:
    """The slot of a block, from its Aura digest."""
    header = node.rpc("chain_getHeader", node.rpc("chain_getBlockHash", number))
    digest = next(log for log in header["digest"]["logs"] if log.startswith("0x0661757261"))
    return int.from_bytes(bytes.fromhex(digest[-16:]), "little")


def measure(is_quic: bool, is_late: bool, lab: Lab) -> list[Result]:
    """The greedy viewer begins first, unless it `is_late`."""
    world = World(lab, preset="local").start_bootnode()
    dc = world.start(world.site("open", "dc"), validator("alice"))
    home = world.start(
        world.site("open", "home"), f"{validator('bob')} --super-node --http-listen-addr 0.0.0.0:{HTTP_PORT}"
    )
    greedy = world.site("open", "greedy")
    film = home.publish_new(FILM_BYTES)
    links = [Link(world.site("open"), HTTP_PORT, f"/v1/content/{film.id}", home.site.address) for _ in range(VIEWERS)]
    until("finality", dc.finalized, 2 * JOIN_LIMIT)
    home.site.limit_rate(LINE_MBIT * 1000)
    first_block = dc.best()

    with ThreadPoolExecutor(VIEWERS) as threads:
        wait = 0 if is_late else HEAD_START
        max_start = HEAD_START if is_late else MAX_START
        players = [Player(it, HEAD_START + DURATION - wait, wait=wait, address="", max_start=max_start) for it in links]
        outcomes = threads.map(Player.play, players)
        time.sleep(HEAD_START - wait)
        for it in range(CONNECTIONS):
            over_quic = f"{home.program} content get {film.id} {home.source_at(f'{home.site.address}:9003')} -o {it}"
            greedy.start(f"greedy{it}", *(over_quic if is_quic else f"curl -so/dev/null {links[0].url}").split())
        time.sleep(wait)

        before = sent_bytes(home.site)
        delay = statistics.median(delays_ms(home.site, DURATION))
        use = (sent_bytes(home.site) - before) / DURATION / MBIT / LINE_MBIT

    blocks = dc.best() - first_block
    assert blocks, "the chain has stopped"
    return [
        Result("stalled", sum(outcome != "played" for outcome in outcomes), "viewers", at_most=0),
        Result("missed", slot_of(dc, first_block + blocks) - slot_of(dc, first_block) - blocks, "slots", at_most=0),
        Result("delay", delay, "ms", at_most=40),
        Result("use", use, "x the line", at_least=0.75),
    ]
