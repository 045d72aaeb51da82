"""Cases in which a node starts with a large store: the time until it serves, and the memory of its index."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL
from threading import Event, Thread

from network import MBIT, MIB, Lab, require, until
from results import Result
from servers import Link, Node, make_film

from scale import clients
from scale.disk import Usage
from scale.stores import INDEX_SECONDS, Store, is_indexing

FILM_MIB = 12
# How much later than with an empty store the first byte may come.
TARGET_DELAY_SECONDS = 5
SAMPLE_SECONDS = 0.02
# The time in which the allocator returns what a start has freed. `--quick` does not wait, and reports no memory.
SETTLE_SECONDS = 20
MB = 10**6
TB = 10**12


@dataclass(frozen=True)
class Start:
    """The disk's work until the first byte, for the whole film after that, and from the start until the index."""

    first_byte: Usage
    film: Usage
    index: Usage
    # Whether the index was still loading when the viewer had the film.
    is_film_before_index: bool
    # Anonymous memory, in bytes.
    steady: int
    peak: int


@contextmanager
def sample_memory(node: Node) -> Iterator[list[int]]:
    """Samples a node's anonymous memory during a block, in bytes. Linux records no peak of it."""
    status = Path(f"/proc/{node.host.processes['node'].pid}/status")
    samples: list[int] = []
    done = Event()

    def sample() -> None:
        with suppress(OSError):
            while not done.wait(SAMPLE_SECONDS):
                samples.extend(int(kib) * 1024 for kib in re.findall(r"RssAnon:\s+(\d+)", status.read_text()))

    Thread(target=sample).start()
    try:
        yield samples
    finally:
        done.set()


def read_first_byte(link: Link) -> bytes:
    with clients.connect(link) as connection:
        connection.request("GET", link.path, headers={"Range": "bytes=0-0"})
        answer = connection.getresponse()
        require(answer.status == 206, f"status {answer.status}")
        return answer.read()


def start(lab: Lab, store: Store, link: Link) -> Start:
    """Starts the stopped node. Once a viewer has read the film, the disk only counts."""
    disk = store.disk
    disk.mount()
    with disk.count() as index, disk.measure():
        store.node.start()
        with sample_memory(store.node) as samples:
            with disk.count() as first_byte:
                until("the first byte", lambda: read_first_byte(link), INDEX_SECONDS, pause=0.1)
            with disk.count() as film:
                clients.read(link)
            is_film_before_index = is_indexing(store.node)

            disk.head.is_slow = False
            store.wait_for_index()
            time.sleep(0 if lab.is_quick else SETTLE_SECONDS)
    return Start(first_byte, film, index, is_film_before_index, samples[-1], max(samples))


def restart(lab: Lab, store: Store, link: Link, shards: int) -> dict[str, Start]:
    """A start after a kill, for which the node has saved nothing about the new shards, and one after a clean stop."""
    store.node.stop(SIGKILL)
    store.grow(shards)
    after_kill = start(lab, store, link)

    store.node.stop()
    return {"kill": after_kill, "stop": start(lab, store, link)}


def times(name: str, large: Start, empty: Start) -> list[Result]:
    target = empty.first_byte.clock_s + TARGET_DELAY_SECONDS
    waiting = {"empty": empty.first_byte.clock_s, "empty_seeks": empty.first_byte.seeks, **large.first_byte.detail()}
    mbit = FILM_MIB * MIB / MBIT
    viewing = {"empty": mbit / empty.film.clock_s, "still_indexing": int(large.is_film_before_index)}
    return [
        Result(f"{name}.first_byte", large.first_byte.clock_s, "s", at_most=target, detail=waiting),
        Result(f"{name}.viewer", mbit / large.film.clock_s, "Mbit/s", at_least=0, detail=viewing),
        Result(f"{name}.index", large.index.disk_s - empty.index.disk_s, "s of the disk", detail=large.index.detail()),
    ]


def memory(name: str, shards: int, large: Start, empty: Start) -> list[Result]:
    """The peak is given as a whole, since that of a small index is hidden by the rest of the start."""
    tb = shards * MIB / TB
    steady = {"mb": large.steady / MB, "empty_mb": empty.steady / MB}
    peak = {"empty_mb": empty.peak / MB, "at_most_mb_per_tb": (large.peak - empty.steady) / MB / tb}
    return [
        Result(f"{name}.memory", (large.steady - empty.steady) / MB / tb, "MB/TB", detail=steady),
        Result(f"{name}.peak_memory", large.peak / MB, "MB", detail=peak),
    ]


def starts(place: str, lab: Lab) -> list[Result]:
    """Starts with one real film, and then with more and more sparse shards beside it."""
    store = Store(lab, place)
    (link,) = store.add([make_film(lab, FILM_MIB)])
    empty = restart(lab, store, link, 0)

    results = []
    for shards in [20_000] if lab.is_quick else [100_000, 1_000_000]:
        for ending, large in restart(lab, store, link, shards).items():
            name = f"{shards}.{ending}"
            results += times(name, large, empty[ending])
            if not lab.is_quick:
                results += memory(name, shards, large, empty[ending])
    return results
