"""Cases that count the seeks of publishing, filling and checking."""

from pathlib import Path

from network import MIB, Lab, until
from results import Result
from sending import CHAIN, VALIDATOR, key_file
from servers import Node, make_film
from viewers import at_once

from scale.clients import read_in_turns
from scale.disk import Usage
from scale.stores import CACHED, Store, publish, total_size, wait_for_cache

TARGET_SEEKS_PER_MIB = 1


def make_films(lab: Lab, count: int) -> list[Path]:
    total_mib = 72 if lab.is_quick else 288
    return [make_film(lab, total_mib // count) for _ in range(count)]


def stopped_store(lab: Lab, place: str, is_large: bool) -> Store:
    """An empty store, which has to create its folders, or a large one, whose folders have many blocks."""
    store = Store(lab, place)
    store.node.stop()
    if is_large:
        store.grow(20_000 if lab.is_quick else 100_000)
    return store


def beside_cp(store: Store, films: list[Path], node: Usage) -> list[Result]:
    """The result of a node that has written these films, beside `cp` with `sync`."""
    store.node.stop()
    store.disk.mount()
    with store.disk.measure() as cp:
        store.copy_plainly(films)

    mib = total_size(films) / MIB
    detail = {"cp": cp.seeks / mib, "cp_disk_s": cp.disk_s, "mib": mib, **node.detail()}
    return [Result("seeks", node.seeks / mib, "seeks/MiB", at_most=TARGET_SEEKS_PER_MIB, detail=detail)]


def publication(is_large: bool, lab: Lab) -> list[Result]:
    films = make_films(lab, 1)
    store = stopped_store(lab, "origin", is_large)
    store.start_cold()

    with store.disk.measure() as usage:
        publish(store.node, films)
    return beside_cp(store, films, usage)


def fills(viewers: int, is_large: bool, lab: Lab) -> list[Result]:
    """Each viewer reads another film that the relay does not have."""
    films = make_films(lab, viewers)
    store = stopped_store(lab, "cache", is_large)
    links = [store.node.link(content) for content in publish(store.source, films)]
    store.start_cold()
    store.node.wait_for_overlay()

    cached = store.node.metric(CACHED)
    with store.disk.measure() as usage:
        read_in_turns(links)
        wait_for_cache(store.node, cached + total_size(films))
    return beside_cp(store, films, usage)


def copy(lab: Lab) -> list[Result]:
    """An empty storage node fetches its copy of a film from the other one."""
    films = make_films(lab, 1)
    first = Node(lab.host(), VALIDATOR)
    store = Store(lab, "origin", CHAIN, first)
    store.node.stop()
    store.start_cold()
    until("blocks", lambda: int(store.node.rpc("chain_getHeader")["number"], 16) > 2)

    def register(node: Node) -> None:
        key = key_file(node.host, "Bob" if node is first else "Charlie")
        node.command(f"peer bind --key-file {key}")
        node.command(f"storage register --capacity 64GiB --force --key-file {key}")

    at_once(register, [first, store.node])
    with store.disk.measure() as usage:
        first.command(f"content publish {films[0]} --register-key-file {key_file(first.host, 'Dave')} --copies 2 --yes")
        until("the copy", lambda: store.node.metric("nsn_relay_storage_bytes") >= total_size(films), 300, pause=1)
    return beside_cp(store, films, usage)


def check(place: str, lab: Lab) -> list[Result]:
    """One pass of the periodic check."""
    films = make_films(lab, 1)
    store = Store(lab, place)
    store.add(films)
    store.node.stop()
    store.age()
    # The node has checked the empty store, so the next pass would begin a day later.
    store.configure("shards.cache.scrub_every = '1s'")
    store.start_cold()

    with store.disk.measure() as usage:
        before = store.checked_bytes()
        until("the check", lambda: store.checked_bytes() >= total_size(films), 300, pause=0.5)
    mib = (store.checked_bytes() - before) / MIB
    return [Result("seeks", usage.seeks / mib, "seeks/MiB", detail={"mib": mib, **usage.detail()})]
