"""Cases in which the power fails: the model disk loses each write that was not flushed."""

import os
from collections import Counter
from http.client import IncompleteRead
from pathlib import Path
from signal import SIGKILL

from network import MIB, Failed, Lab, require, until
from results import Result
from servers import Link

from scale import clients
from scale.disk import Disk
from scale.stores import FETCHED, Store, publish, random_film

FILM_BYTES = 24 * MIB
FILLS = 3


def power_on(store: Store) -> None:
    store.disk.head.is_volatile = True
    store.start_cold()
    store.disk.head.is_slow = True


def cut_power(store: Store) -> None:
    """Cuts the power, and starts the node again from what the disk has kept."""
    store.disk.head.is_cut = True
    store.disk.head.is_slow = False
    store.node.stop(SIGKILL)
    power_on(store)


def count_blobs(store: Store) -> int:
    """The number of blobs that the node has written or begun to write."""
    return len([*store.disk.path.glob("??/*"), *store.disk.path.glob("tmp/*")])


def interrupt(store: Store, blobs: int) -> None:
    """Cuts the power at so many blobs, at a bad moment: their names are on the disk, but their data need not be."""
    until("the node to write", lambda: count_blobs(store) >= blobs, pause=0.01)
    store.node.host.processes["node"].kill()

    # Syncing any new file commits the journal, as ext4 does by itself every five seconds.
    with (store.disk.path / "lost+found" / str(blobs)).open("wb") as file:
        os.fsync(file)
    cut_power(store)


def judge(link: Link, film: Path) -> str:
    """Reads a film, and returns `whole`, `incomplete` or `wrong`."""
    try:
        served = clients.read(link)
    except IncompleteRead as error:
        served = error.partial
    except (Failed, OSError):
        served = b""

    expected = film.read_bytes()
    if served == expected:
        return "whole"
    return "incomplete" if expected.startswith(served) else "wrong"


def failures(name: str, verdicts: list[str], **detail: float) -> Result:
    failed = len(verdicts) - verdicts.count("whole")
    return Result(name, failed, "failed reads", at_most=0, detail={**Counter(verdicts), **detail})


def publications(lab: Lab) -> list[Result]:
    """The power fails after a publication, in the middle of the next, and after that one was repeated."""
    store = Store(lab, "origin")
    node = store.node
    node.stop()
    power_on(store)

    first = random_film(lab, FILM_BYTES)
    (first_link,) = store.add([first])
    cut_power(store)
    confirmed = [judge(first_link, first)]

    second = random_film(lab, 2 * FILM_BYTES)
    halfway = count_blobs(store) + FILM_BYTES // MIB
    node.host.start("publisher", node.program, "content", "publish", str(second))
    interrupt(store, halfway)
    require(node.host.processes["publisher"].wait(60), "the publication has ended before the power failed")
    confirmed.append(judge(first_link, first))

    (second_link,) = store.add([second])
    repeated = [judge(second_link, second)]
    cut_power(store)
    repeated.append(judge(second_link, second))
    return [failures("confirmed", confirmed), failures("repeated", repeated)]


def fills(lab: Lab) -> list[Result]:
    """The power of a relay fails in the middle of several fills."""
    store = Store(lab, "cache")
    node = store.node
    node.stop()
    films = [random_film(lab, FILM_BYTES) for _ in range(FILLS)]
    links = [node.link(content) for content in publish(store.source, films)]
    power_on(store)
    node.wait_for_overlay()

    for viewer, link in enumerate(links):
        node.host.start(f"viewer{viewer}", "curl", "-s", "--noproxy", "*", "-o", "/dev/null", link.url)
    interrupt(store, FILLS * FILM_BYTES // MIB // 2)
    node.wait_for_overlay()

    verdicts = [judge(link, film) for link, film in zip(links, films, strict=True)]
    damaged = node.metric("nsn_relay_corrupt_blobs_total")
    return [failures("interrupted", verdicts, damaged_blobs=damaged, fetched_mib=node.metric(FETCHED) / MIB)]


def model(lab: Lab) -> list[Result]:
    """A test of the model itself: of two writes that have reached the disk, only the flushed one survives."""
    disk = Disk(lab, lab.folder / "mounted")
    disk.head.is_volatile = True
    disk.mount()
    film = random_film(lab, MIB)
    copy = disk.path / "copy"

    disk.run("dd", f"if={film}", f"of={copy}", "bs=1M", "conv=fsync")
    with disk.count() as usage:
        disk.run("dd", "if=/dev/zero", f"of={copy}", "bs=1M", "count=1", "conv=notrunc", "oflag=direct")
    disk.head.is_cut = True
    require(usage.written_bytes >= MIB, "the second write has not reached the disk")

    disk.mount()
    return [failures("flushed", ["whole" if copy.read_bytes() == film.read_bytes() else "wrong"])]
