"""A relay and nginx serve a library over HTTPS, each on one core. Their clients run on another one."""

import json
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from network import MIB, Host, Lab, require
from results import Result
from scale.audience import SITE, https_on_loopback
from servers import HTTPS_PORT, Node, load_tool, make_film, start_nginx
from usage import cpu_seconds
from viewers import at_once, download

from versus.ratios import OWN, over_highest, over_lowest

FILMS = 200
QUICK_FILMS = 20
POPULAR_FILMS = 10
FILM_MIB = 20
CACHED_AT_ONCE = 2

SERVER_CORE = str(min(os.sched_getaffinity(0)))
CLIENT_CORE = str(max(os.sched_getaffinity(0)))

# All shards stay open, as by default with the package's descriptors and 18 GiB. The lab may have fewer descriptors.
RELAY_SETTINGS = """
service_threads = 1
shards.store.open_files = 4500
"""

NGINX_SETTINGS = {
    "nginx": "",
    "nginx_large_buffers": "ssl_buffer_size 64k; output_buffers 2 128k; http2_chunk_size 16k; open_file_cache max=999;",
}

PROTOCOLS = {"http1": ["--h1"], "http2": []}
CONNECTIONS = 4

# Seconds for which the relay does not verify the same bytes again. Each download waits that long.
VERIFIED_SECONDS = 60

# The goal for popular films, as a multiple of the rate of nginx. The relay verifies them once a minute.
POPULAR_LEAD = 1.1

# Players of the run whose CPU times are compared, the precision of the search, and a number that is not tried.
FIRST_PLAYERS = 1000
PLAYERS_STEP = 250
TOO_MANY_PLAYERS = 9000

# Players at 1 Mbit/s, of which 100 start in a second. Each pauses, seeks or leaves about once a minute.
PLAYER_OPTIONS = "--rate 1 --ramp 100 --duration 20 --act-every 60"


@dataclass(frozen=True)
class Downloads:
    mb_per_second: float
    ns_per_byte: float


@dataclass(frozen=True)
class Playback:
    is_smooth: bool
    ns_per_byte: float


@dataclass(frozen=True)
class Server:
    host: Host
    pid: int
    urls: list[str]
    files: list[Path]

    def fill_page_cache(self) -> None:
        """Reads all its files, since some systems drop pages that were unused for a minute."""
        subprocess.run(["cat", *self.files], stdout=subprocess.DEVNULL, check=True)

    def download(self, options: list[str]) -> Downloads:
        """Downloads each film once."""
        command = ["taskset", "-c", CLIENT_CORE, "h2load", f"--requests={len(self.urls) // CONNECTIONS}", *options]
        self.fill_page_cache()

        before = cpu_seconds(self.pid)
        began = time.monotonic()
        reports = at_once(lambda first: self.host.run(*command, *self.urls[first::CONNECTIONS]), range(CONNECTIONS))
        seconds = time.monotonic() - began

        size = sum(map(int, re.findall(r"\((\d+)\) data", "".join(reports))))
        require(size == len(self.urls) * FILM_MIB * MIB, f"h2load did not get all bytes: {reports}")
        return Downloads(size / 1e6 / seconds, 1e9 * (cpu_seconds(self.pid) - before) / size)

    def with_popular_films(self) -> "Server":
        """The same server, whose clients download a few films again and again."""
        return replace(self, urls=self.urls[:POPULAR_FILMS] * (len(self.urls) // POPULAR_FILMS))

    def play(self, count: int) -> Playback:
        options = [*f"--ca cert.pem --players {count} {PLAYER_OPTIONS}".split(), *(f"--url={it}" for it in self.urls)]
        self.fill_page_cache()

        before = cpu_seconds(self.pid)
        output = self.host.run("taskset", "-c", CLIENT_CORE, load_tool("nsn-load"), "play", *options)

        summary = json.loads(output.splitlines()[-1])
        is_smooth = summary["failed"] + summary["stalls"] == 0 and summary["bytes_each"]["min"] >= MIB
        return Playback(is_smooth, 1e9 * (cpu_seconds(self.pid) - before) / summary["bytes"])

    def capacity(self, first: Playback) -> int:
        """Doubles the players until one is refused or stalls, and then bisects."""
        carried = FIRST_PLAYERS if first.is_smooth else 0
        too_many = TOO_MANY_PLAYERS if first.is_smooth else FIRST_PLAYERS
        while too_many - carried > PLAYERS_STEP:
            count = min((carried + too_many) // 2, 2 * max(carried, FIRST_PLAYERS))
            if self.play(count).is_smooth:
                carried = count
            else:
                too_many = count
        return carried


def full_relay(lab: Lab, films: list[Path]) -> Server:
    """A relay that has all films in its cache, and no source any more."""
    source = Node(lab.host(), "--super-node")
    host = lab.host()
    relay = Node(host, "--relay", source, RELAY_SETTINGS + https_on_loopback(host))
    relay.wait_for_overlay()

    def cache(film: Path) -> str:
        link = relay.link(source.publish(film))
        require(download(link, 60).is_complete, f"the relay has not fetched {film.name}")
        return SITE + link.path

    with ThreadPoolExecutor(CACHED_AT_ONCE) as pool:
        urls = list(pool.map(cache, films))
    source.stop()

    shards = [it for it in host.folder.glob("data/**/relay/**/*") if it.stat().st_size >= MIB]
    require(len(shards) >= len(films) * FILM_MIB, f"the relay has only {len(shards)} shards in its cache")
    return Server(host, relay.pid, urls, shards)


def nginx(lab: Lab, films: list[Path], settings: str) -> Server:
    host = lab.host()
    https_on_loopback(host)
    tls = "ssl_protocols TLSv1.3; ssl_certificate cert.pem; ssl_certificate_key key.pem;"
    # The cipher that the relay prefers.
    cipher = "ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256;"
    start_nginx(host, f"listen {HTTPS_PORT} ssl http2 backlog=4096; root {lab.folder}; {tls} {cipher} {settings}")
    return Server(host, host.processes["nginx"].pid, [f"{SITE}/{film.name}" for film in films], films)


def start_servers(lab: Lab) -> dict[str, Server]:
    films = [make_film(lab, FILM_MIB) for _ in range(QUICK_FILMS if lab.is_quick else FILMS)]
    servers = {name: nginx(lab, films, settings) for name, settings in NGINX_SETTINGS.items()}
    servers[OWN] = full_relay(lab, films)
    os.sync()

    for server in servers.values():
        server.host.run("taskset", "--all-tasks", "-cp", SERVER_CORE, str(server.pid))
    return servers


def downloads(lab: Lab) -> list[Result]:
    servers = start_servers(lab)
    # The relay opens its files for the first time.
    servers[OWN].download([])

    results = []
    for protocol, options in PROTOCOLS.items():
        verified_until = time.monotonic() + VERIFIED_SECONDS
        runs = {side: servers[side].download(options) for side in NGINX_SETTINGS}
        time.sleep(max(0, verified_until - time.monotonic()))
        runs[OWN] = servers[OWN].download(options)

        results += [
            over_highest(protocol, "MB/s", {side: run.mb_per_second for side, run in runs.items()}),
            over_lowest(f"{protocol}_cpu", "ns a byte", {side: run.ns_per_byte for side, run in runs.items()}),
        ]

    popular = {side: it.with_popular_films().download(PROTOCOLS["http1"]).mb_per_second for side, it in servers.items()}
    return [*results, over_highest("popular", "MB/s", popular, POPULAR_LEAD)]


def players(lab: Lab) -> list[Result]:
    """Only the setting of nginx that takes the least CPU time is tried with more players."""
    servers = start_servers(lab)
    servers[OWN].download([])

    first = {side: server.play(FIRST_PLAYERS) for side, server in servers.items()}
    best = min(NGINX_SETTINGS, key=lambda side: first[side].ns_per_byte)
    return [
        over_lowest("cpu", "ns a byte", {side: run.ns_per_byte for side, run in first.items()}),
        over_highest("count", "players", {side: servers[side].capacity(first[side]) for side in (OWN, best)}),
    ]
