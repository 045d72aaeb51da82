"""Publishes and reads films, and compares the answers with the disks."""

import json
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from http import HTTPStatus

from network import require

from faults.club import Club
from faults.machine import Machine

# Lengths of a whole shard, and of the last one of a film.
SHARD_BYTES = 1 << 20
LAST_BYTES = 40_000

# Seconds from which a read is written to the history.
SLOW_READ = 3


@dataclass(frozen=True)
class Film:
    id: str
    data: bytes
    manifest: bytes
    copies: int

    def __repr__(self) -> str:
        return self.id

    @cached_property
    def blobs(self) -> set[bytes]:
        return {self.manifest, *(self.data[at : at + SHARD_BYTES] for at in range(0, len(self.data), SHARD_BYTES))}

    def is_among(self, blobs: set[bytes]) -> bool:
        return self.blobs <= blobs


class Films:
    """The films whose publication was acknowledged."""

    def __init__(self, club: Club, seed: int = 0) -> None:
        self.club = club
        self.chance = random.Random(seed)
        self.all: list[Film] = []
        self.reads = 0

    def send(self, data: bytes, copies: int, node: Machine) -> str:
        """Publishes from the laptop, and returns the ContentId."""
        (self.club.laptop.host.folder / "film.bin").write_bytes(data)
        command = f"nsn-node content publish film.bin --copies {copies} --key-file one.key --rpc {node.url}"
        return self.club.run(command).split()[-1]

    def publish_again(self, film: Film, node: Machine) -> None:
        """The publisher's repair of a film that two faults have taken from all disks."""
        self.club.log(f"{film} is lost, and is published again")
        self.send(film.data, film.copies, node)
        self.wait_for_copies([film])

    def make_data(self, shards: int) -> bytes:
        return self.chance.randbytes((shards - 1) * SHARD_BYTES + LAST_BYTES)

    def publish(self, copies: int, node: Machine, shards: int = 1) -> Film:
        data = self.make_data(shards)
        self.all.append(self.acknowledged(self.send(data, copies, node), data, copies))
        return self.all[-1]

    def upload(self, node: Machine, shards: int) -> Film:
        """Uploads with curl. The film is not registered, and so not among `all`."""
        data = self.make_data(shards)
        (self.club.laptop.host.folder / "film.bin").write_bytes(data)
        token = json.loads(node.run("nsn-node upload invite guest --json"))["token"]
        self.club.run(f"curl -fsS --oauth2-bearer {token} -T film.bin {node.url}/v1/uploads/")

        newest = max(node.rpc("content_v1_list"), key=lambda it: it["published_ms"])
        return self.acknowledged(newest["content_id"], data, 1)

    def acknowledged(self, content: str, data: bytes, copies: int) -> Film:
        files = [path for it in self.club.members for path in it.blob_files("shards") if path.name == content]
        require(len(files) >= copies, f"{content} is acknowledged, but on {len(files)} of {copies} disks")
        film = Film(content, data, files[0].read_bytes(), copies)
        self.club.log(f"published {film} on {self.holders(film)}")
        return film

    def holders(self, film: Film) -> list[Machine]:
        return [it for it in self.club.members if film.is_among(it.blobs("shards"))]

    def exists(self, film: Film) -> bool:
        """Whether any member's disk has it, even in a cache or on a machine that is off."""
        return any(film.is_among(it.blobs(store)) for it in self.club.members for store in ("shards", "relay"))

    def read(self, film: Film, relay: Machine) -> int:
        """Reads a film with curl, and checks what always holds. Returns the status; 0 without a whole answer."""
        was_kept = self.holders(film)
        command = ["curl", "-sL", "--connect-timeout", "5", "-m60", "-w%{stderr}%{http_code}"]
        began = time.monotonic()
        with self.club.laptop.host.entered():
            ended = subprocess.run([*command, f"{relay.url}/v1/content/{film}"], capture_output=True)
        status = 0 if ended.returncode else int(ended.stderr)
        self.reads += 1
        took = time.monotonic() - began
        if status != HTTPStatus.OK or took > SLOW_READ:
            self.club.log(f"{relay} answers {status} after {took:.0f} s for {film} on {was_kept}")

        # Not `require`, since a wait would take its failure for a reason to try again.
        if status == HTTPStatus.NOT_FOUND and set(was_kept) & set(self.holders(film)):
            raise AssertionError(f"{relay} answers 404 for {film}, which {was_kept} have")
        if status == HTTPStatus.OK and ended.stdout != film.data:
            raise AssertionError(f"{relay} sends wrong bytes for {film}")
        return status

    def play(self, film: Film, relay: Machine) -> None:
        """Checks that a film plays at the first try. The cache is emptied first, so that the relay has to search."""
        relay.rpc("relay_v1_purge", film.id)
        status = self.read(film, relay)
        require(status == HTTPStatus.OK, f"{relay} answers {status} for {film}, which {self.holders(film)} have")

    def play_all(self) -> bool:
        for relay in (it for it in self.club.members if it.is_relay):
            for film in filter(self.holders, self.all):
                self.play(film, relay)
        return True

    def wait_for_copies(self, films: list[Film] | None = None) -> float:
        """Waits until each film is on as many disks as were paid for."""

        def is_whole() -> bool:
            for film in self.all if films is None else films:
                require(len(self.holders(film)) >= film.copies, f"{film} is only on {self.holders(film)}")
            return True

        return self.club.wait("all copies", is_whole)

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Reads films at all relays meanwhile, with or without a fault."""
        stop = threading.Event()

        def watch(chance: random.Random) -> None:
            while not stop.wait(1):
                relays = [it for it in self.club.members if it.is_relay]
                self.read(chance.choice(self.all), chance.choice(relays))

        with ThreadPoolExecutor() as threads:
            viewers = [threads.submit(watch, random.Random(self.chance.random())) for _ in range(2)]
            try:
                yield
            finally:
                stop.set()
            for viewer in viewers:
                viewer.result()
