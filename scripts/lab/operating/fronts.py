"""Varnish and nginx as caches in front of a relay, set up as docs/cdn.md says."""

import gzip
import re
import time
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urljoin

from network import Host, Lab, require, until
from one_link import RelayPlan, Relays
from programs import PLAYERS, REPOSITORY, curl, play
from results import Result
from sending import ALICE
from servers import NGINX_PORT, Node, start_nginx
from viewers import at_once

VIEWERS = 100
WATCH_SECONDS = 30
STREAM = f"/v1/live/{ALICE}.m3u8"
FRONT = f"http://127.0.0.1:{NGINX_PORT}"

# The time that the guide states.
DENIAL_SECONDS = 65


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / "docs/cdn.md").read_text(), re.DOTALL)


def start_cache(host: Host, program: str) -> None:
    if program == "nginx":
        http, server = blocks("nginx")
        start_nginx(host, server, http.replace("/var/cache/nginx-nsn", "cache"))
    else:
        (host.folder / "nsn.vcl").write_text(blocks("vcl")[0])
        options = f"-F -j none -n {host.folder}/varnish -a 127.0.0.1:{NGINX_PORT} -f {host.folder}/nsn.vcl"
        host.start("varnish", "varnishd", *options.split())
        # Its child process outlives a killed one.
        host.cleanup.callback(host.processes["varnish"].wait, 30)
        host.cleanup.callback(host.processes["varnish"].terminate)
    until("the cache", lambda: curl(host, f"{FRONT}/health").status in (200, 206))


class HlsViewer:
    """Follows the stream by segments, or with low latency by parts and blocking reloads."""

    def __init__(self, host: Host, has_low_latency: bool) -> None:
        self.host = host
        self.has_low_latency = has_low_latency
        self.connection = HTTPConnection("127.0.0.1", NGINX_PORT, timeout=20)
        # Lengths by path.
        self.media: dict[str, int] = {}

    def get(self, path: str) -> bytes:
        self.connection.request("GET", path, headers={"Accept-Encoding": "gzip"})
        response = self.connection.getresponse()
        body = response.read()
        require(response.status == 200, f"{path}: {response.status} {body[:200]!r}")
        return gzip.decompress(body) if response.headers["content-encoding"] else body

    def watch(self) -> None:
        end = time.monotonic() + WATCH_SECONDS
        pattern = r'^#EXT-X-PART:.*URI="(.*?)"' if self.has_low_latency else r"^[^#\n].*"
        with self.host.entered(), closing(self.connection):
            playlist = urljoin(STREAM, self.get(STREAM).decode().split()[-1])
            text = self.get(playlist).decode()
            known = set(re.findall(pattern, text, re.MULTILINE))

            while time.monotonic() < end:
                time.sleep(0 if self.has_low_latency else 1)
                text = self.get(playlist + (next_part(text) if self.has_low_latency else "")).decode()
                for name in set(re.findall(pattern, text, re.MULTILINE)) - known:
                    self.media[name] = len(self.get(urljoin(playlist, name)))
                    known.add(name)


def next_part(playlist: str) -> str:
    """The query of a blocking reload."""
    segment = int(re.findall(r"MEDIA-SEQUENCE:(\d+)", playlist)[0]) + playlist.count("#EXTINF")
    return f"?_HLS_msn={segment}&_HLS_part={playlist.rpartition('#EXTINF')[2].count('#EXT-X-PART:')}"


def sent_bytes(relay: Node) -> int:
    """What the node has sent to the cache, with all headers."""
    return int(re.findall(r"bytes (\d+)", relay.host.run("nft", "list", "table", "sent"))[0])


def crowd(relay: Node, has_low_latency: bool) -> Result:
    viewers = [HlsViewer(relay.host, has_low_latency) for _ in range(VIEWERS)]
    before = sent_bytes(relay)
    at_once(HlsViewer.watch, viewers)

    stream = sum({name: size for viewer in viewers for name, size in viewer.media.items()}.values())
    least = min(sum(viewer.media.values()) for viewer in viewers)
    require(least > 0.7 * stream > 0, f"a viewer has got {least} of {stream} bytes")
    name = "parts" if has_low_latency else "segments"
    return Result(name, (sent_bytes(relay) - before) / stream, "x the stream", at_most=2, detail={"bytes": stream})


def front(program: str, lab: Lab) -> list[Result]:
    relays = Relays(lab, [RelayPlan("eu")], seconds=60)
    relay = relays.nodes[0]
    host = relay.host
    host.run("nft", "table sent { chain out { type filter hook output priority 0; tcp sport 9080 counter; }; }")
    start_cache(host, program)
    relays.go_live()

    results = [crowd(relay, False), crowd(relay, True)]
    rows = relay.command("relay top").splitlines()[3:]
    require(len(rows) == 1 and rows[0].endswith(f"{ALICE[:12]}  Lab (live)"), f"relay top shows {rows}")

    film = f"{FRONT}/v1/content/{relays.film}"
    for url in (film, FRONT + STREAM):
        at_once(lambda player, url=url: play(host, player, url, 5), list(PLAYERS))  # type: ignore[misc]
    # By pictures, since mpv counts a length from the beginning of the show.
    endless = f"{FRONT}/v1/live/{ALICE}.mp4"
    host.run("sh", "-c", PLAYERS["mpv"].replace("--length", "--frames"), endless, "75")
    relays.source.host.processes["encoder"].kill()

    host.run("curl", "-sf", "-o", "copy", film)
    before = sent_bytes(relay)
    host.run("curl", "-sf", "-o", "copy", film)
    require((host.folder / "copy").read_bytes() == relays.video.read_bytes(), "the film differs")
    require(sent_bytes(relay) - before < relays.video.stat().st_size / 10, "the film is not cached")

    manifest = f"{FRONT}/v1/manifest/{relays.film}"
    host.run("curl", "-sf", "-o", "/dev/null", manifest)
    relay.command(f"relay deny {relays.film}")
    began = time.monotonic()
    until("the denial", lambda: all(curl(host, it, "-o", "/dev/null").status == 451 for it in (film, manifest)))
    return [*results, Result("denial", time.monotonic() - began, "s", at_most=DENIAL_SECONDS)]
