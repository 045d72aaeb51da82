"""Cold films over long lines."""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fetching import SECONDS, seek
from kubo import GATEWAY_PORT, TRANSPORTS, Kubo, has_kubo
from network import MBIT, MIB, Failed, Lab, Line
from results import Result
from servers import Link, NginxPair, Pair, make_film
from viewers import Download, at_once, download

from versus.ratios import OWN, over_highest, over_lowest

FILM_MIB = 180

# Places that neither the download nor an earlier seek has fetched, at different offsets in slices and shards.
SEEK_OFFSETS = [round(mib * MIB) for mib in (175.1, 161.3, 147.5, 132.7, 118.9)]

# Seconds between seeks. Kubo goes on fetching after a request, so it gets more, and seeks before its download.
SEEK_PAUSE = 1
KUBO_SEEK_PAUSE = 4

FAR_LINE = Line(300, 600)
FAR_VIEWERS = 20
FAR_FILM_MIB = 80

# Seconds for the lookups and the slow start on that line: 25 round trips.
FAR_START = 15


def kubo_link(lab: Lab, line: Line, transport: str, film: Path) -> Link:
    """A film at a gateway that is connected to its source already. TCP uses BBR."""
    far = lab.host(line, "bbr")
    near = lab.host()
    settings = {
        "Addresses.Swarm": [f"/ip4/0.0.0.0/{TRANSPORTS[transport]}"],
        # By default it asks only peers that the DHT names, or that have delivered before.
        "Internal.Bitswap.BroadcastControl.Enable": False,
    }
    source = Kubo(far.entered, far.folder / "kubo", lab.cleanup, settings)
    gateway = Kubo(near.entered, near.folder / "kubo", lab.cleanup, settings)

    gateway.request(f"swarm/connect?arg={source.address(far.address, transport)}")
    return Link(near, GATEWAY_PORT, f"/ipfs/{source.add(film)}")


def median_seek(link: Link, pause: float) -> float:
    times = []
    for offset in SEEK_OFFSETS:
        times.append(seek(link, offset))
        time.sleep(pause)
    return statistics.median(times)


def cold_film(line: Line, lab: Lab) -> list[Result]:
    """A download and five seeks. The programs take turns, and each setting has a line of its own."""
    film = make_film(lab, FILM_MIB)
    rates: dict[str, float] = {}
    seeks: dict[str, float] = {}

    def measure_rates(links: dict[str, Link]) -> None:
        rates.update(at_once(lambda side: (side, download(links[side], SECONDS).mbit), list(links)))

    def measure_seeks(links: dict[str, Link], pause: float) -> None:
        seeks.update(at_once(lambda side: (side, median_seek(links[side], pause)), list(links)))

    def measure(links: dict[str, Link]) -> None:
        measure_rates(links)
        time.sleep(SEEK_PAUSE)
        measure_seeks(links, SEEK_PAUSE)

    measure({OWN: Pair(lab, line).link(film)})
    pairs = [NginxPair(lab, line, "bbr", slice_mib) for slice_mib in (1, 8, 0)]
    measure({pair.name: pair.link(film) for pair in pairs})
    if has_kubo():
        links = {f"kubo_{it}": kubo_link(lab, line, it, film) for it in TRANSPORTS}
        measure_seeks(links, KUBO_SEEK_PAUSE)
        measure_rates(links)
    return [over_highest("rate", "Mbit/s", rates), over_lowest("seek", "seconds", seeks)]


def far_source(lab: Lab) -> list[Result]:
    """The share of a long, fast line that viewers of different cold films get."""
    pair = Pair(lab, FAR_LINE)
    links = {lab.folder / f"copy{it}": pair.link(make_film(lab, FAR_FILM_MIB)) for it in range(FAR_VIEWERS)}
    seconds = FAR_START + SECONDS
    end = time.monotonic() + seconds
    failures = []

    def watch(copy: Path) -> Download:
        """A viewer tries once more, so that a failure does not hide the rate."""
        try:
            return download(links[copy], seconds, to=str(copy))
        except Failed as error:
            failures.append(error)
            return download(links[copy], max(1, end - time.monotonic()), to=str(copy))

    with ThreadPoolExecutor(FAR_VIEWERS) as viewers:
        downloads = [viewers.submit(watch, copy) for copy in links]
        time.sleep(FAR_START)
        early = sum(copy.stat().st_size for copy in links if copy.exists())

    sizes = [it.result().size for it in downloads]
    mbit = (sum(sizes) - early) / SECONDS / MBIT
    detail = {
        "mbit": mbit,
        "mbit_with_start": sum(sizes) / seconds / MBIT,
        "slowest_mbit_with_start": min(sizes) / seconds / MBIT,
    }
    return [
        Result("use", mbit / FAR_LINE.mbit, "x the line", at_least=0.7, detail=detail),
        Result("failed", len(failures), "viewers", at_most=0),
    ]
