"""The case `small_machine`: a relay with 1 GB of memory, 200 players and a catalogue of 20,000 films."""

import os
import shutil
import time
from collections import Counter
from dataclasses import dataclass
from threading import Event, Thread
from urllib.parse import urlencode

from network import Failed, Host, Lab, require, until
from nodes import read
from results import Result
from servers import HTTP_PORT, Node, make_film

from scale.audience import Players, https_on_loopback, print_failures
from scale.catalogue import make_chain, title
from scale.memory_cap import MemoryCap

MB = 1_000_000
CAP = 1000 * MB
FILM_MBIT = 2
SAMPLE_SECONDS = 0.1
VISIT_SECONDS = 1


@dataclass(frozen=True)
class Size:
    registrations: int
    players: int
    films: int
    film_mib: int
    cache_mib: int
    seconds: int


# Each film is played to its end. At full size, they exceed both the memory and the disk cache.
FULL = Size(registrations=20_000, players=200, films=80, film_mib=16, cache_mib=1024, seconds=60)
QUICK = Size(registrations=2000, players=10, films=5, film_mib=4, cache_mib=16, seconds=10)


class CappedNode(Node):
    """A node with HTTPS that runs under a cap from its start."""

    def __init__(self, host: Host, options: str, join: Node, cap: MemoryCap) -> None:
        # A page counts for the group that reads it first, so the node gets a program that is not in the page cache.
        program = shutil.copy(os.environ["NSN_NODE"], host.folder / "nsn-node")
        with open(program, "rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        super().__init__(host, options, join, https_on_loopback(host), str(program), wrapper=cap.launcher())


class MemoryPeaks:
    """The most memory that a group has used, in bytes. It is sampled until the lab ends."""

    def __init__(self, lab: Lab, cap: MemoryCap) -> None:
        self.anonymous = 0
        self.total = 0

        ended = Event()
        thread = Thread(target=self.sample, args=(cap, ended))
        thread.start()
        lab.cleanup.callback(thread.join)
        lab.cleanup.callback(ended.set)

    def sample(self, cap: MemoryCap, ended: Event) -> None:
        while not ended.wait(SAMPLE_SECONDS):
            self.anonymous = max(self.anonymous, cap.anonymous_bytes())
            self.total = max(self.total, cap.used_bytes())


def private_host(lab: Lab) -> Host:
    """A host with a private address, which no node paces. The case has no uplink to share."""
    host = lab.host()
    private = f"10.{lab.count}.0.1"
    host.ip(f"address add {private} dev eth0")
    host.ip(f"route add 10.0.0.0/8 via {host.gateway} src {private}")
    lab.router.ip(f"route add {private} via {host.address}")
    host.address = private
    return host


def load_page(relay: Node, path: str, number: int) -> float:
    """Loads a page that has to list the film with this number. Returns the milliseconds that it took."""
    began = time.monotonic()
    require(title(number) in read(relay.host, f"http://127.0.0.1:{HTTP_PORT}{path}"), "a page lacks its film")
    return 1000 * (time.monotonic() - began)


def search(relay: Node, number: int) -> float:
    # The page repeats the query, so that must not be the whole title.
    return load_page(relay, "/?" + urlencode({"q": title(number).removesuffix(" of the series")}), number)


def visit_pages(relay: Node, players: Players, registrations: int) -> Result:
    """Loads the front page and searches for one old film after the other, until the players end."""
    front_ms = []
    search_ms: list[float] = []
    failures: Counter[str] = Counter()
    while players.is_playing():
        try:
            front_ms.append(load_page(relay, "/", registrations - 1))
            search_ms.append(search(relay, len(search_ms)))
        except (Failed, OSError) as error:
            failures[str(error)] += 1
        time.sleep(VISIT_SECONDS)

    print_failures("pages", failures)
    detail = {
        "visits": len(search_ms),
        "slowest_front_page_ms": max(front_ms, default=0),
        "slowest_search_ms": max(search_ms, default=0),
    }
    return Result("failed_pages", failures.total(), "pages", at_most=0, detail=detail)


def small_machine(lab: Lab) -> list[Result]:
    size = QUICK if lab.is_quick else FULL
    cap = MemoryCap(lab.cleanup, CAP)
    peaks = MemoryPeaks(lab, cap)

    chain = make_chain(lab, size.registrations)
    source = Node(private_host(lab), f"--chain {chain} --alice --force-authoring --super-node")
    films = [source.publish(make_film(lab, size.film_mib)) for _ in range(size.films)]

    options = f"--chain {chain} --relay --relay-cache-size {size.cache_mib}MiB"
    relay = CappedNode(private_host(lab), options, source, cap)
    relay.wait_for_overlay()
    until("the relay's index of the catalogue", lambda: search(relay, 0), seconds=180, pause=1)
    idle = cap.anonymous_bytes()

    players = Players(relay.host, films, size.players, FILM_MBIT, size.seconds)
    pages = visit_pages(relay, players, size.registrations)
    status = relay.host.processes["node"].poll()
    require(status is None, f"the relay has ended with status {status}; kills for lack of memory: {cap.kills()}")

    detail = {
        "idle_mb": idle / MB,
        "with_page_cache_mb": peaks.total / MB,
        "fetched_mb": relay.metric("nsn_relay_upstream_bytes_total") / MB,
    }
    return [
        *players.results(),
        pages,
        Result("peak_memory", peaks.anonymous / MB, "MB", detail=detail),
        Result("killed", cap.kills(), "processes", at_most=0),
    ]
