"""Reloads, stops and drains of a node that has viewers."""

import filecmp
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from signal import SIGHUP

from certificates import https_settings
from network import MIB, Lab, require, until
from programs import curl, make_video
from results import Result
from sending import ALICE, CHAIN, VALIDATOR, key_file
from servers import HTTP_PORT, Node, make_film
from viewers import Player, at_once, download

PLAYERS = 200
PLAY_SECONDS = 90
BOB = "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty"

SETTINGS = f"""
survey_every = '5s'
audit.enabled = false
http.listen_addr = '0.0.0.0:{HTTP_PORT}'
http.upload.room = '1GiB'
shards.server.access_log.file = 'access.log'
"""


def change(node: Node, key: str, value: str) -> None:
    """Sets a setting in the file, or removes it if `value` is empty, and has the node read the file."""
    file = node.host.folder / "nsn.toml"
    others = [line for line in file.read_text().splitlines() if not line.startswith(f"{key} ")]
    file.write_text("\n".join(others + ([f"{key} = {value}"] if value else [])))
    node.host.processes["node"].send_signal(SIGHUP)


class Reloads:
    """A node with all roles. Each method changes a setting, and sees it take effect."""

    def __init__(self, lab: Lab) -> None:
        self.video = make_video(lab, 10)
        host = lab.host()
        options = f"{VALIDATOR} --relay --region eu --unsafe-rpc-external --rpc-methods unsafe --rpc-cors all"
        self.partner = Node(host, options, settings=https_settings(host) + "audit.enabled = false")
        self.partner.command(f"peer bind --key-file {key_file(host, 'Bob')}")
        self.node = Node(lab.host(), f"{CHAIN} --super-node --relay --region eu", self.partner, SETTINGS)
        self.node.wait_for_overlay()

        self.client = lab.host()
        self.url = f"http://{self.node.host.address}:{HTTP_PORT}"

    def partners(self) -> None:
        change(self.node, "http.partners", f"['{BOB}']")
        until("a partner", lambda: self.node.metric("nsn_http_partners") == 1, pause=1)
        change(self.node, "http.partners", "")
        until("no partner", lambda: self.node.metric("nsn_http_partners") == 0, pause=1)

    def proxies(self) -> None:
        def is_believed() -> bool:
            curl(self.client, f"{self.url}/health", "-H", "X-Forwarded-For: 11.99.0.7")
            time.sleep(1)
            return "11.99.0.0 " in (self.node.host.folder / "access.log").read_text()

        require(not is_believed(), "any client is believed")
        change(self.node, "http.trusted_proxies", f"['{self.client.address}']")
        until("the viewer's address", is_believed)

    def uploaders(self) -> None:
        question = f"{self.url}/v1/uploads?account={ALICE}&length=1000"
        require(curl(self.client, question).status == 403, "any account may upload")
        change(self.node, "http.upload.accounts", f"['{ALICE}']")
        until("the right to upload", lambda: curl(self.client, question).status in (200, 204))

    def streamers(self) -> None:
        change(self.node, "shards.live.accept", f"['{ALICE}']")
        arguments = f"live --account {key_file(self.client, 'Alice')} --name Lab --to {self.node.shards}"
        rpc = f"http://{self.partner.host.address}:9944"
        log = self.client.start("live", self.node.program, *arguments.split(), "--rpc", rpc)
        until("the sender", lambda: "waiting for the encoder" in log.read_text())

        encoder = f"ffmpeg -re -stream_loop -1 -i {self.video} -c copy -f flv rtmp://127.0.0.1/live"
        self.client.start("encoder", *encoder.split())
        until("the stream", lambda: curl(self.client, f"{self.url}/v1/live/{ALICE}.m3u8").status == 200)

    def capacity(self) -> None:
        def cache(field: str) -> int:
            return int(self.node.rpc("relay_v1_status")["relay"]["cache"][field])

        require(cache("bytes") > 32 * MIB, "the cache is too empty")
        change(self.node, "shards.cache.capacity", "'32MiB'")
        until("a smaller cache", lambda: cache("bytes") <= 32 * MIB, 10)
        change(self.node, "shards.cache.capacity", "'128MiB'")
        until("a larger cache", lambda: cache("capacity") == 128 * MIB, 10)


def reload(lab: Lab) -> list[Result]:
    reloads = Reloads(lab)
    link = reloads.node.link(reloads.partner.publish(make_film(lab, 64)))
    until("the film", lambda: download(link, 60).is_complete)
    players = [
        Player(link, PLAY_SECONDS, 0.5, wait=it / 20, offset=it * MIB // 4, address=f"127.0.1.{it + 1}")
        for it in range(PLAYERS)
    ]

    with ThreadPoolExecutor() as background:
        playing = background.submit(at_once, Player.play, players)
        until("the players", lambda: reloads.node.rpc("relay_v1_status")["viewers"] >= PLAYERS)
        for step in (reloads.partners, reloads.proxies, reloads.uploaders, reloads.capacity, reloads.streamers):
            step()
        require(reloads.node.rpc("relay_v1_status")["viewers"] >= PLAYERS, "players have left before the last reload")
        outcomes = Counter(playing.result())
    return [Result("played", outcomes["played"], "players", at_least=PLAYERS, detail=dict(outcomes))]


def stop(lab: Lab) -> list[Result]:
    """SIGTERM lets a download end that fits into the default 10 s, and cuts a longer one then."""
    source = Node(lab.host(), "--super-node")
    host = lab.host()
    relay = Node(host, "--relay", source, https_settings(host))
    relay.wait_for_overlay()
    seconds = []

    for rates in ({"--http1.1": "8M", "--http2": "8M"}, {"--http1.1": "1M"}):
        film = make_film(lab, 48)
        url = f"https://{host.address}/v1/content/{source.publish(film)}"
        until("the film", lambda url=url: curl(host, url, "-o", "/dev/null").status == 206)  # type: ignore[misc]
        copies = {version: host.folder / f"{film.name}{version}" for version in rates}
        for version, rate in rates.items():
            host.start(version, "curl", "-sS", version, "--limit-rate", rate, "-o", str(copies[version]), url)
            until("the download", copies[version].exists, pause=0.05)

        began = time.monotonic()
        relay.stop()
        seconds.append(time.monotonic() - began)
        for version, rate in rates.items():
            is_whole = host.processes[version].wait(60) == 0 and filecmp.cmp(film, copies[version], shallow=False)
            require(is_whole == (rate == "8M"), f"{version} at {rate}: {copies[version].stat().st_size} bytes")
        relay.start()
    return [Result("fitting", seconds[0], "s", at_most=12), Result("too_long", seconds[1], "s", at_most=20)]


def resume(lab: Lab) -> list[Result]:
    """Both kinds of drain are undone without a restart of the node."""
    node = Node(lab.host(), "--super-node --relay")
    link = node.link(node.publish(make_film(lab, 8)))
    health = f"http://127.0.0.1:{HTTP_PORT}/health"

    with ThreadPoolExecutor() as background:
        playing = background.submit(Player(link, 15).play)
        time.sleep(2)
        node.host.start("drain", node.program, *"relay drain --wait 1h".split())
        until("the waiting drain", lambda: curl(node.host, health).status == 503)
        node.command("relay resume")
        require(node.host.processes["drain"].wait(10) == 1, "the waiting command reports a drain")
        require(playing.result() == "played" and curl(node.host, health).status == 200, "the drain has gone on")

    change(node, "shards.cache.capacity", "'64MiB'")
    node.command("relay drain")
    began = time.monotonic()
    node.command("relay resume")
    require(download(link, 10).is_complete, "the film is not served again")
    require(node.rpc("relay_v1_status")["relay"]["cache"]["capacity"] == 64 * MIB, "the reload is forgotten")
    return [Result("serves_again", time.monotonic() - began, "s", at_most=10)]
