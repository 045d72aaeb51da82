"""Cases in which a relay fetches cold films over a line."""

import filecmp
import json
import statistics
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from network import MBIT, MIB, Lab, Line
from results import Result
from servers import HTTP_PORT, NGINX_PORT, Link, Node, Pair, make_film, nginx_pairs, start_nginx
from viewers import Player, at_once, download

LOSSY = Line(50, 100, 1)
FAST = Line(200, 100)
# Seconds over which the rate of a download is measured, from its request.
SECONDS = 15
SEEK_BYTES = 500_000
LOOKUPS = "nsn_p2p_kademlia_cache_misses_total"
FETCHED = "nsn_relay_upstream_bytes_total"


def seek(link: Link, offset: int) -> float:
    return download(link, 5, f"{offset}-{offset + SEEK_BYTES - 1}").seconds


def film(line: Line, lab: Lab, at_least: float = 0) -> list[Result]:
    """One cold film, at the same time through nginx. On the lossy line, a seek into it follows."""
    file = make_film(lab, 100)
    others = nginx_pairs(lab, line)
    names = [other.name for other in others]
    links = [Pair(lab, line).link(file), *(other.link(file) for other in others)]

    rate, *rates = at_once(lambda link: download(link, SECONDS).mbit, links)
    target = max(at_least, 0.95 * max(rates))
    results = [Result("rate", rate, "Mbit/s", at_least=target, detail=dict(zip(names, rates, strict=True)))]

    if line == LOSSY:
        took, *times = at_once(lambda link: seek(link, 97 * MIB + 300_000), links)
        results.append(Result("seek", took, "s", at_most=1, detail=dict(zip(names, times, strict=True))))
    return results


def short(lab: Lab) -> list[Result]:
    """The case of CI: a whole film at several times the rate of CUBIC."""
    pair = Pair(lab, replace(LOSSY, mbit=20))
    file = make_film(lab, 20)
    copy = lab.folder / "copy"
    rate = download(pair.link(file), 60, to=str(copy)).mbit
    return [
        Result("rate", rate, "Mbit/s", at_least=5),
        Result("intact", int(filecmp.cmp(file, copy, shallow=False)), "films", at_least=1),
        Result("listed", pair.relay.command("relay status").count("Mbit/s"), "sources in relay status", at_least=1),
    ]


def crowd(name: str, failures: list[str], sides: dict[str, list[Player]]) -> Result:
    """Counts the players that fail: first at the side `relay`, then at all others."""
    outcomes = {"relay": Counter(at_once(Player.play, sides.pop("relay")))}
    outcomes |= at_once(lambda side: (side, Counter(at_once(Player.play, sides[side]))), list(sides))
    failed = {side: float(sum(counts[it] for it in failures)) for side, counts in outcomes.items()}
    own = {it: float(outcomes["relay"][it]) for it in ("played", "stalled", "refused", "broken")}
    return Result(name, failed.pop("relay"), "players", at_most=0, detail=own | failed)


def players(lab: Lab) -> list[Result]:
    """30 players of 30 cold films at 1 Mbit/s, which begin at once."""
    files = [make_film(lab, 8) for _ in range(30)]
    links = {"relay": Pair(lab, LOSSY).link} | {other.name: other.link for other in nginx_pairs(lab, LOSSY)}
    sides = {side: [Player(link(file), 40) for file in files] for side, link in links.items()}
    return [crowd("stalled", ["stalled", "refused", "broken"], sides)]


def spread(player: Player, count: int, within: float, mib_apart: int) -> list[Player]:
    """Players at different shards of a film, which begin within some seconds. Half of them share an address."""
    return [
        replace(
            player,
            wait=within * number / count,
            offset=number * mib_apart * MIB,
            address=f"127.1.{number // 2}.1" if number % 2 else player.address,
        )
        for number in range(count)
    ]


def starts(lab: Lab) -> list[Result]:
    """100 cold starts within 2 s."""
    file = make_film(lab, 400)
    links = {"relay": Pair(lab, FAST).link(file)} | {other.name: other.link(file) for other in nginx_pairs(lab, FAST)}
    sides = {side: spread(Player(link, 15), 100, within=2, mib_apart=4) for side, link in links.items()}
    return [crowd("refused", ["refused", "broken"], sides)]


def full_cache(lab: Lab) -> list[Result]:
    """300 slow players of cold shards, which the cache does not admit."""
    pair = Pair(lab, FAST, "--relay-cache-size 100MiB")
    popular = pair.link(make_film(lab, 110))
    for _ in range(3):
        download(popular, 60)

    slow = Player(pair.link(make_film(lab, 600)), 30, mbit=0.2)
    return [crowd("refused", ["refused", "broken"], {"relay": spread(slow, 300, within=15, mib_apart=2)})]


def holders(rates: list[float], at_least: float, lab: Lab) -> list[Result]:
    """One film from several holders, whose clean lines have these rates."""
    file = make_film(lab, 64)
    relay = Node(lab.host(), "--relay")
    sources = [Node(lab.host(Line(mbit, 100)), "--super-node", relay) for mbit in rates]
    relay.wait_for_overlay(len(sources))
    content, *_ = [source.publish(file) for source in sources]
    # For the announcements.
    time.sleep(3)
    return [Result("rate", download(relay.link(content), SECONDS).mbit, "Mbit/s", at_least=at_least)]


def miss(lab: Lab) -> list[Result]:
    """The first byte of films that a relay has never heard of: lookup, manifest and shard, 40 ms from three holders."""
    first = Node(lab.host(), "--super-node")
    sources = [first, *(Node(lab.host(), "--super-node", first) for _ in range(2))]
    first.wait_for_overlay(2)
    contents = [source.publish(make_film(lab, 1)) for source in sources * 5]

    # It joins later, so it has none of the provider records.
    time.sleep(3)
    relay = Node(lab.host(Line(200, 40)), "--relay", first, "shards.warm.cache_percent = 0")
    relay.wait_for_overlay(len(sources))
    time.sleep(3)

    before = relay.metric(LOOKUPS)
    times = []
    for content in contents:
        times.append(1000 * download(relay.link(content), 10, "0-0").seconds)
        # For the rest of the shard.
        time.sleep(0.5)
    lookups = relay.metric(LOOKUPS) - before

    hits = [1000 * download(relay.link(content), 10, "0-0").seconds for content in contents]
    return [
        Result("first_byte", max(times), "ms, the slowest", at_most=500, detail={"median": statistics.median(times)}),
        Result("lookups", lookups / len(contents), "for each film", at_least=1),
        Result("then_hit", max(hits), "ms, the slowest", at_most=50, detail={"median": statistics.median(hits)}),
    ]


def dip(lab: Lab) -> list[Result]:
    """A line carries a tenth for 5 s. The result is the worse of the two periods of 5 s that begin 5 s later."""
    line = Line(20, 40, queue_ms=200)
    pair = Pair(lab, line)
    copy = lab.folder / "copy"
    with ThreadPoolExecutor() as background:
        background.submit(download, pair.link(make_film(lab, 80)), 31, to=str(copy))
        time.sleep(10)
        pair.source.host.set_line(replace(line, mbit=2))
        time.sleep(5)
        pair.source.host.set_line(line)

        sizes = []
        for _ in range(3):
            time.sleep(5)
            sizes.append(copy.stat().st_size)

    least = min(sizes[1] - sizes[0], sizes[2] - sizes[1])
    return [Result("use", 100 * least / (5 * line.mbit * MBIT), "% of the line", at_least=60, in_each_run=True)]


def outage(lab: Lab) -> list[Result]:
    """The line carries nothing for 30 s, between source and relay and between that source and a viewer."""
    line = replace(LOSSY, mbit=20)
    pair = Pair(lab, line, source_settings=f'http.listen_addr = "0.0.0.0:{HTTP_PORT}"')
    file = make_film(lab, 24)
    through_relay = pair.link(file)
    links = [through_relay, replace(through_relay, server=pair.source.host.address)]
    with ThreadPoolExecutor() as background:
        downloads = [background.submit(download, link, 120, to=str(lab.folder / link.server)) for link in links]
        time.sleep(6)
        pair.source.host.set_line(replace(line, loss_percent=100))
        time.sleep(30)
        pair.source.host.set_line(line)

    seconds = {"relay_s": downloads[0].result().seconds, "direct_s": downloads[1].result().seconds}
    intact = sum(filecmp.cmp(file, lab.folder / link.server, shallow=False) for link in links)
    return [
        Result("intact", intact, "films", at_least=2, in_each_run=True, detail=seconds),
        Result("fetched", pair.relay.metric(FETCHED) / file.stat().st_size, "x the film", at_most=1.05),
    ]


def slow(lab: Lab) -> list[Result]:
    """A clean line of 5 Mbit/s: eight seeks in a row, a viewer that leaves, and more viewers than it carries."""
    pair = Pair(lab, Line(5, 40))
    link = pair.link(make_film(lab, 120))
    download(link, 10, "0-1")
    time.sleep(4)
    probed = pair.relay.metric(FETCHED)

    download(link, 1, f"{2 * MIB}-")
    time.sleep(0.5)
    at_leaving = pair.relay.metric(FETCHED)
    time.sleep(3)
    after_leaving = pair.relay.metric(FETCHED) - at_leaving

    seeks = [seek(link, 8 * number * MIB + 300_000) for number in range(1, 9)]
    downloads = at_once(lambda number: download(link, 25, f"{(70 + 4 * number) * MIB}-"), range(12))
    reports = [pair.relay.command("relay status"), pair.relay.command("doctor", may_fail=True)]
    (pair.relay.host.folder / "reports.log").write_text("".join(reports))
    problems = json.dumps(pair.relay.rpc("node_v1_problems"))
    shown = ["too slow" in reports[0], "Mbit/s" in reports[1], "source_slow" in problems]
    return [
        Result("probe", probed / MIB, "MiB for two bytes", at_most=1.1),
        Result("left", after_leaving / MIB, "MiB after the viewer has left", at_most=0),
        Result("seeks", max(seeks), "s, the slowest", at_most=1.9, detail={"first": seeks[0]}),
        Result("share", min(it.mbit for it in downloads), "Mbit/s, the least of 12 viewers", at_least=0.25),
        Result("shown", sum(shown), "of status, doctor and problems", at_least=3),
    ]


def viewer(lab: Lab) -> list[Result]:
    """A viewer over HTTP behind the lossy line, from a system whose default is CUBIC."""
    source = Node(lab.host(LOSSY), f"--super-node --http-listen-addr 0.0.0.0:{HTTP_PORT}")
    link = replace(source.link(source.publish(make_film(lab, 100))), host=lab.host(), server=source.host.address)
    return [Result("rate", download(link, SECONDS).mbit, "Mbit/s", at_least=15)]


def neighbour(line: Line, lab: Lab) -> list[Result]:
    """A TCP download with CUBIC shares a clean line: beside the default controller, and beside quinn's CUBIC."""
    file = make_film(lab, 80)
    pairs = [Pair(lab, line, source_settings=it) for it in ("", 'shards.server.quic.congestion = "cubic"')]
    links = []
    for pair in pairs:
        start_nginx(pair.source.host, f"root {lab.folder};")
        links += [pair.link(file), Link(pair.relay.host, NGINX_PORT, f"/{file.name}", pair.source.host.address)]

    relay, tcp, cubic, tcp_beside_cubic = at_once(lambda link: download(link, 2 * SECONDS).mbit, links)
    rates = {"relay": relay, "tcp": tcp, "cubic": cubic, "tcp_beside_cubic": tcp_beside_cubic}
    traffic = pairs[0].source.host.traffic()
    return [
        Result("tcp", tcp / tcp_beside_cubic, "x its rate beside CUBIC", at_least=0.5, detail=rates),
        Result("dropped", 100 * traffic.dropped / traffic.sent, "% of the bytes", at_most=4),
    ]
