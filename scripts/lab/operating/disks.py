"""The table of faults of the cache's and the origin's disk, while a node serves and when it starts."""

import filecmp
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from network import Lab, require, until
from programs import curl
from results import Result
from sending import CHAIN, VALIDATOR
from servers import HTTP_PORT, Node, make_film
from viewers import download

from operating.mounts import Disk

FOLDERS = {"cache": "relay", "origin": "shards"}
FAULTS = ("errors", "hanging", "stalled", "readonly", "full", "missing")
KINDS = {"disk_failed", "disk_full", "contents_missing", "origin_unwritable", "content_damaged"}

# Films do not fit into this memory, so they are read from the disk.
SMALL_MEMORY = "shards.cache.memory = '4MiB'\n"
FILM_MIB = 12

SPIN_UP_SECONDS = 25


def problems(node: Node) -> set[str]:
    return {it["kind"] for it in node.rpc("node_v1_problems")} & KINDS


def watch(node: Node, content: str, film: Path) -> float:
    """Downloads the first byte of a film and then all of it. Returns the seconds until that byte."""
    first = download(node.link(content), 60, "0-0")
    copy = node.host.folder / "copy"
    whole = download(node.link(content), 40, to=str(copy))
    require(whole.is_complete and filecmp.cmp(copy, film, shallow=False), f"the film is not whole: {whole}")
    return first.seconds


class Patient:
    """A validator with origin and cache on their own disks, a film on one of them, and a sound source of that film."""

    def __init__(self, lab: Lab, store: str) -> None:
        self.lab = lab
        self.store = store
        host = lab.host()
        self.disk = {name: Disk(host, folder) for name, folder in FOLDERS.items()}[store]
        self.source = Node(lab.host(), f"{CHAIN} --super-node")
        self.node = Node(host, f"{VALIDATOR} --relay", self.source, SMALL_MEMORY)
        self.node.wait_for_overlay()

        # One for each test, since a sound cache has a film after that.
        self.films = [make_film(lab, FILM_MIB) for _ in range(2)]
        self.ids = [self.source.publish(film) for film in self.films]
        until("the indexes", lambda: not self.node.rpc("relay_v1_status")["indexing"])
        for film in self.films:
            self.offer(film)
        until("the stored films", lambda: len(self.disk.blobs()) == 2 * (FILM_MIB + 1))

    def offer(self, film: Path) -> None:
        """Gives the store a reason to write."""
        if self.store == "origin":
            self.node.command(f"content publish {film}", may_fail=True)
        else:
            link = self.node.link(self.source.publish(film))
            until("a new film", lambda: download(link, 30).is_complete)

    def watch(self, number: int) -> float:
        return watch(self.node, self.ids[number], self.films[number])

    def height(self) -> int:
        return int(self.node.rpc("chain_getHeader")["number"], 16)

    def check_told(self, fault: str) -> None:
        if fault in ("readonly", "full"):
            self.offer(make_film(self.lab, 1))
        until("the problem", lambda: problems(self.node), pause=1)
        report = self.node.command("doctor", may_fail=True)
        require(f"data/{self.disk.name}" in report, f"doctor does not name the disk: {report}")

        height = self.height()
        until("blocks", lambda: self.height() >= height + 3, 15)

    def check_used_again(self) -> None:
        before = self.disk.blobs()

        def stores() -> bool:
            self.offer(make_film(self.lab, 1))
            return bool(self.disk.blobs() - before) and not problems(self.node)

        until("the use of the disk", stores, 60, pause=3)

    def restart(self) -> float:
        """Returns the seconds until ports and database were free. The process itself may stay in the kernel."""
        host = self.node.host
        database = next(host.folder.glob("data/chains/*/paritydb/*/lock"))
        began = time.monotonic()
        host.processes["node"].terminate()
        until("free ports", lambda: not host.run("ss", "-Htuln"), 60)
        until("a free database", lambda: host.run("flock", "--nonblock", str(database), "echo"), 60)
        seconds = time.monotonic() - began

        self.node.start()
        until("the front", lambda: curl(host, f"http://127.0.0.1:{HTTP_PORT}/health").status == 200)
        self.node.wait_for_overlay()
        return seconds


def fault(store: str, name: str, lab: Lab) -> list[Result]:
    patient = Patient(lab, store)
    stored = patient.disk.blobs()

    with patient.disk.failing(name):
        serving = patient.watch(0)
        patient.check_told(name)
    patient.check_used_again()

    with patient.disk.failing(name):
        stop = patient.restart()
        starting = patient.watch(1)
        patient.check_told(name)
        require(name != "missing" or not any(patient.disk.point.iterdir()), "the node has written below the mount")
    patient.check_used_again()

    return [
        Result("first_byte.serving", serving, "s", at_most=15),
        Result("first_byte.starting", starting, "s", at_most=15),
        Result("stop", stop, "s", at_most=15),
        Result("deleted", len(stored - patient.disk.blobs()), "blobs", at_most=0),
    ]


def spin_up(store: str, lab: Lab) -> list[Result]:
    """A disk with the only copy answers late. The viewer waits, and nothing is reported."""
    patient = Patient(lab, store)
    patient.source.stop()

    with ThreadPoolExecutor() as background:
        with patient.disk.failing("hanging"):
            watching = background.submit(patient.watch, 0)
            time.sleep(SPIN_UP_SECONDS)
            reported = problems(patient.node)
        seconds = watching.result()
    return [
        Result("first_byte", seconds, "s", at_most=SPIN_UP_SECONDS + 5),
        Result("problems", len(reported | problems(patient.node)), "problems", at_most=0),
    ]


def replaced(store: str, lab: Lab) -> list[Result]:
    """An empty disk takes the place of one that is gone, and then the old one returns."""
    patient = Patient(lab, store)
    old = patient.disk
    stored = old.blobs()

    with old.failing("missing"):
        patient.check_told("missing")
        patient.disk = Disk(old.host, old.name)
        patient.check_used_again()
        seconds = patient.watch(0)
        patient.disk.unmount()
    patient.disk = old
    patient.check_used_again()

    patient.source.stop()
    patient.watch(1)
    return [
        Result("first_byte", seconds, "s", at_most=15),
        Result("deleted", len(stored - old.blobs()), "blobs", at_most=0),
    ]


def holder(name: str, lab: Lab) -> list[Result]:
    """The disk of a relay's usual source fails, and another super-node has the film too."""
    host = lab.host()
    disk = Disk(host, FOLDERS["origin"])
    failing = Node(host, "--super-node")
    sound = Node(lab.host(), "--super-node", failing)
    film = make_film(lab, FILM_MIB)
    content = failing.publish(film)
    sound.publish(film)

    settings = f"shards.upstream.super_nodes = ['{failing.shards}']"
    relay = Node(lab.host(), "--relay", failing, settings)
    relay.wait_for_overlay(2)
    download(relay.link(failing.publish(make_film(lab, FILM_MIB))), 30)

    with disk.failing(name):
        seconds = watch(relay, content, film)
        until("a failed health check", lambda: curl(host, f"http://127.0.0.1:{HTTP_PORT}/health").status == 503)
    until("the return", lambda: watch(failing, content, film), 30)
    return [Result("first_byte", seconds, "s", at_most=15)]
