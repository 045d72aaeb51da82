"""Nodes with one store on the model disk."""

import json
import os
import time
from pathlib import Path

from network import MIB, Lab, require, until
from servers import Link, Node

from scale import clients, sparse
from scale.disk import Disk

# The folder of each store, below that of its host.
FOLDERS = {"origin": "data/shards", "cache": "data/relay"}
# More than `store.touch_after`, and than the day after which Linux updates an access time.
AGE_SECONDS = 2 * 24 * 3600
# The time that an index may take to load.
INDEX_SECONDS = 1800
DEFAULT_CAPACITY = 10 * 1024 * MIB
CACHED = "nsn_relay_cache_size_bytes"
FETCHED = "nsn_relay_upstream_bytes_total"


def random_film(lab: Lab, size: int) -> Path:
    film = lab.folder / f"{os.urandom(8).hex()}.bin"
    film.write_bytes(os.urandom(size))
    return film


def total_size(films: list[Path]) -> int:
    return sum(film.stat().st_size for film in films)


def publish(node: Node, films: list[Path]) -> list[str]:
    """Publishes films one after the other, and returns their ids."""
    printed = node.command(f"content publish --json {' '.join(map(str, films))}")
    return [json.loads(line)["content_id"] for line in printed.splitlines()]


def is_indexing(node: Node) -> bool:
    return node.metric("nsn_relay_store_indexing") > 0


def wait_for_index(node: Node) -> None:
    until("the index", lambda: node.rpc("relay_v1_status")["listen_addrs"] and not is_indexing(node), INDEX_SECONDS)


def wait_for_cache(node: Node, size: float) -> None:
    until("the cache to store the films", lambda: node.metric(CACHED) >= size)


def fill(relay: Node, source: Node, films: list[Path]) -> list[Link]:
    """Brings films into an empty cache, one after the other."""
    links = [relay.link(content) for content in publish(source, films)]
    for link in links:
        clients.read(link)
    wait_for_cache(relay, total_size(films))
    return links


class Store:
    """A super-node's `origin` or a relay's `cache` on the model disk, which is at first mounted directly.

    `source` is where films are published: that super-node, or one on the machine's own disk that the relay fills from.
    """

    def __init__(self, lab: Lab, place: str, options: str = "", join: Node | None = None) -> None:
        self.place = place
        self.sparse_shards = 0
        host = lab.host()
        self.disk = Disk(lab, host.folder / FOLDERS[place])
        self.disk.mount_directly()

        if place == "origin":
            self.node = Node(host, f"--super-node {options}", join)
            self.source = self.node
        else:
            self.source = Node(lab.host(), "--super-node", join)
            self.node = Node(host, f"--relay {options}", self.source)
            self.node.wait_for_overlay()
        wait_for_index(self.node)

    def add(self, films: list[Path]) -> list[Link]:
        """Stores the first films, and stops a relay's source, so that all further requests must be hits."""
        if self.place == "origin":
            return [self.node.link(content) for content in publish(self.node, films)]

        links = fill(self.node, self.source, films)
        self.source.stop()
        return links

    def configure(self, settings: str) -> None:
        """Replaces the settings for the next start."""
        (self.node.host.folder / "nsn.toml").write_text(settings)

    def grow(self, shards: int) -> None:
        """Brings the store of the stopped node to so many sparse shards."""
        if shards > self.sparse_shards:
            self.disk.mount_directly()
            sparse.add_films(self.disk.path, shards - self.sparse_shards, has_records=self.place == "origin")
            self.sparse_shards = shards

            # The periodic check would find that sparse shards are damaged.
            capacity = DEFAULT_CAPACITY + round(1.1 * shards * MIB)
            self.configure(f"[shards.cache]\nscrub_rate = 0\ncapacity = {capacity}\n")

    def age(self) -> None:
        """Makes all files two days old."""
        then = time.time() - AGE_SECONDS
        for path in self.disk.path.rglob("*"):
            os.utime(path, (then, then))

    def start_cold(self) -> None:
        """Starts the stopped node on the freshly mounted model disk, and waits for its index."""
        self.disk.mount()
        self.node.start()
        self.wait_for_index()

    def wait_for_index(self) -> None:
        wait_for_index(self.node)
        if self.place == "origin":
            shards = self.node.rpc("relay_v1_status")["origin"]["contents"] * sparse.SHARDS_PER_FILM
        else:
            shards = self.node.metric(CACHED) // MIB
        require(shards >= self.sparse_shards, f"the node counts only {shards} of {self.sparse_shards} sparse shards")

    def checked_bytes(self) -> float:
        """What the periodic check has read since the start."""
        return self.node.metric("nsn_relay_(?:origin_checked|scrub)_bytes_total")

    def copy_plainly(self, films: list[Path]) -> Path:
        """Copies films to the same disk with `cp`, and returns their folder."""
        folder = self.disk.path / "plain"
        folder.mkdir()
        self.node.host.run("cp", "--sparse=never", *map(str, films), str(folder))
        return folder
