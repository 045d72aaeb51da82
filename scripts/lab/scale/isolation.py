"""The case in which one node has its cache on a fast disk, and its origin on the saturated model disk."""

import multiprocessing
import os
import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import cycle
from pathlib import Path

from network import Lab, require
from results import Result
from servers import Link, Node
from viewers import at_once

from scale import clients
from scale.sparse import blob_id, blob_path
from scale.stores import FOLDERS, Store, fill, random_film

FILMS = 64
# With so few films, these settings make each request open a file, as it does in a large library.
SETTINGS = "shards.cache.memory = 0\nshards.store.open_files = 8\n"
# Small films saturate the disk with seeks, which cost no CPU time.
FILM_BYTES = 96 * 1024
# Four times `store.parallel`.
VIEWERS = 32
PAUSE_SECONDS = 0.005
ROUND_SECONDS = 5
# The share of the time from which the disk counts as saturated.
SATURATED = 0.7
TARGET_RATIO = 2


@dataclass(frozen=True)
class Film:
    """A film of one shard, and that shard's file."""

    link: Link
    shard: str

    def read_cold(self, connection: HTTPConnection) -> float:
        """Drops the film from the page cache, and returns the milliseconds of a request for it."""
        with open(self.shard, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

        began = time.monotonic()
        clients.get(connection, self.link).read()
        return 1000 * (time.monotonic() - began)


def locate(store: Path, files: list[Path], links: list[Link]) -> list[Film]:
    return [Film(link, blob_path(store, blob_id(file.read_bytes()))) for file, link in zip(files, links, strict=True)]


@contextmanager
def saturating(films: list[Film]) -> Iterator[None]:
    """Lets viewers read cold films during a block. Threads of this process would delay the measured requests."""

    def view(viewer: int) -> None:
        with clients.connect(films[0].link, viewer + 1) as connection:
            for film in cycle(films[viewer::VIEWERS]):
                film.read_cold(connection)

    load = multiprocessing.get_context("fork").Process(target=at_once, args=(view, range(VIEWERS)))
    load.start()
    try:
        time.sleep(1)
        yield
    finally:
        load.kill()
        load.join()
    # The node completes the requests that it has begun.
    time.sleep(1)


def time_hits(films: Iterator[Film], link: Link) -> list[float]:
    """The milliseconds of one hit after the other, for one round."""
    times = []
    end = time.monotonic() + ROUND_SECONDS
    with clients.connect(link) as connection:
        while time.monotonic() < end:
            times.append(next(films).read_cold(connection))
            time.sleep(PAUSE_SECONDS)
    return times


def p99(times: list[float]) -> float:
    return sorted(times)[len(times) * 99 // 100]


def hits(lab: Lab) -> list[Result]:
    """Hits alone and under load, in turns, so that a disturbance of the machine affects both."""
    source = Node(lab.host(), "--super-node")
    store = Store(lab, "origin", "--relay", source)
    node = store.node
    node.wait_for_overlay()

    own = [random_film(lab, FILM_BYTES) for _ in range(FILMS)]
    published = locate(store.disk.path, own, store.add(own))
    others = [random_film(lab, FILM_BYTES) for _ in range(FILMS)]
    cache = node.host.folder / FOLDERS["cache"]
    cached = locate(cache, others, fill(node, source, others))

    source.stop()
    node.stop()
    # The page cache keeps what is not written yet.
    node.host.run("sync", *(film.shard for film in cached))
    store.configure(SETTINGS)
    store.start_cold()
    # The first request for a film also loads its manifest.
    with clients.connect(cached[0].link) as connection:
        for film in cached:
            film.read_cold(connection)

    films = cycle(cached)
    alone = []
    loaded = []
    busy = []
    for _ in range(1 if lab.is_quick else 4):
        alone += time_hits(films, cached[0].link)
        with store.disk.measure(), saturating(published), store.disk.count() as usage:
            loaded += time_hits(films, cached[0].link)
        busy.append(usage.disk_s / usage.clock_s)
    require(min(busy) >= SATURATED, f"the model disk was busy for only {min(busy):.0%} of the time")

    detail = {"disk_busy": min(busy)}
    for name, times in (("alone", alone), ("loaded", loaded)):
        detail |= {f"{name}_p50_ms": statistics.median(times), f"{name}_p99_ms": p99(times), f"{name}_hits": len(times)}
    return [Result("p99", p99(loaded) / p99(alone), "x alone", at_most=TARGET_RATIO, detail=detail)]
