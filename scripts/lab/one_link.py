"""Cases with one link for several relays: redirects, a page that changes its relay, and a shared name."""

import json
import os
import re
import socket
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from signal import Signals
from threading import Event

from certificates import SHARED_NAME, https_settings
from network import Host, Lab, Line, require, until
from programs import PLAYERS, Browser, curl, make_video, play
from results import Result
from sending import ALICE, key_file
from servers import HTTP_PORT, HTTPS_PORT, Link, Node
from viewers import Player, at_once

CHARLIE = "5FLSigC9HGRKVhB9FiEo4Y3koPsNmBmLJbpXg2mp1hXcS59Y"
NEAR = Line(50, 10)
FAR = Line(50, 110)

# A little more than the film needs, so that no player has all of it in its buffer.
PACED = "shards.server.bytes_per_second_per_viewer = 180_000\n"
MAX_CONNECTIONS = 24
SMALL = f"shards.server.max_connections = {MAX_CONNECTIONS}\nhttp.idle_timeout = '10min'\n"


@dataclass(frozen=True)
class RelayPlan:
    region: str
    line: Line | None = None
    settings: str = ""
    account: str = "Bob"


class Relays:
    """A super-node with a film, and relays with HTTPS. Those of Bob are partners, and Charlie has the best score."""

    def __init__(self, lab: Lab, plans: list[RelayPlan], is_shared: bool = False, seconds: int = 240) -> None:
        self.lab = lab
        specification = json.loads(lab.router.run(os.environ["NSN_NODE"], "export-chain-spec", "--chain", "dev-fast"))
        scores = [[CHARLIE, {"director": 1000, "validator": 1000, "seeder": 1000}]]
        specification["genesis"]["runtimeGenesis"]["patch"].setdefault("reputation", {})["scores"] = scores
        (lab.folder / "chain.json").write_text(json.dumps(specification))

        chain = f"--chain {lab.folder}/chain.json"
        settings = f"survey_every = '5s'\naudit.enabled = false\nshards.live.accept = ['{ALICE}']"
        self.source = Node(lab.host(), f"{chain} --alice --validator --force-authoring --super-node", settings=settings)
        self.video = make_video(lab, seconds)
        self.film = self.source.publish(self.video)
        hosts = [lab.host(plan.line) for plan in plans]

        def start(number: int) -> Node:
            plan = plans[number]
            settings = f"{https_settings(hosts[number], is_shared)}http.partners = []\n{plan.settings}"
            return Node(hosts[number], f"{chain} --relay --region {plan.region}", self.source, settings)

        self.nodes = at_once(start, range(len(plans)))
        until("blocks", lambda: all(int(node.rpc("chain_getHeader")["number"], 16) for node in self.nodes))
        for node, plan in zip(self.nodes, plans, strict=True):
            node.command(f"peer bind --key-file {key_file(node.host, plan.account)}")
        self.partners = [node for node, plan in zip(self.nodes, plans, strict=True) if plan.account == "Bob"]
        self.wait_for_partners()

    def wait_for_partners(self) -> None:
        others = len(self.partners) - 1
        until("the partners", lambda: all(node.metric("nsn_http_partners") == others for node in self.partners))

    def url(self, path: str, number: int = 0) -> str:
        return f"https://{self.nodes[number].host.address}/{path.replace('ID', self.film)}"

    def publish_private(self, options: str = "") -> tuple[str, str]:
        """Publishes the video as a private film. Returns its id, and the fragment with its key."""
        published = json.loads(self.source.command(f"content publish {self.video} {options} --private --json"))
        return published["content_id"], "#" + published["link"].split("#")[1]

    def go_live(self) -> None:
        host = self.source.host
        arguments = f"live --account {key_file(host, 'Alice')} --name Lab"
        log = host.start("live", self.source.program, *arguments.split())
        until("the sender", lambda: "waiting for the encoder" in log.read_text())
        host.start("encoder", *f"ffmpeg -re -stream_loop -1 -i {self.video} -c copy -f flv rtmp://127.0.0.1/live".split())
        until("the stream", lambda: curl(host, self.url(f"v1/live/{ALICE}.m3u8")).status == 200)

    def fail(self, node: Node, how: str) -> float:
        """Kills a node, or drops all its packets. Returns the time."""
        if how == "kill":
            node.stop(Signals.SIGKILL)
        else:
            self.lab.router.ip(f"rule add from {node.host.address} blackhole")
        return time.time()


@contextmanager
def full(node: Node) -> Iterator[None]:
    """Takes all connections of a node that has MAX_CONNECTIONS, also those that other nodes give up meanwhile."""
    is_over = Event()
    with ExitStack() as connections, ThreadPoolExecutor() as threads:

        def take_one() -> bool:
            with ExitStack() as attempt, suppress(OSError):
                with node.host.entered():
                    connection = attempt.enter_context(socket.create_connection(("127.0.0.1", HTTP_PORT), 10))
                connection.sendall(b"GET /health HTTP/1.1\r\nHost: relay\r\n\r\n")
                if connection.recv(4096).startswith(b"HTTP/1.1 200"):
                    connections.push(attempt.pop_all())
                    return True
            return False

        def keep_full() -> None:
            while not is_over.wait(0.05):
                take_one()

        threads.submit(keep_full)
        try:
            until("a full relay", lambda: curl(node.host, f"https://{node.host.address}/health").status == 503)
            # The place of that check, or of a partner's, may have become free.
            time.sleep(1)
            yield
        finally:
            is_over.set()


def limit_month(node: Node, limit: int) -> None:
    settings = node.host.folder / "nsn.toml"
    others = [line for line in settings.read_text().splitlines() if "monthly_bytes" not in line]
    settings.write_text("\n".join([*others, f"shards.traffic.monthly_bytes = {limit}"]))
    node.host.processes["node"].send_signal(Signals.SIGHUP)
    until("the month's limit", lambda: node.rpc("relay_v1_status")["traffic"]["monthly_bytes"] == limit)


def rules(lab: Lab) -> list[Result]:
    """What is redirected and where, with a partner in another region and a stranger in the own one."""
    plans = [RelayPlan("eu", settings=SMALL), RelayPlan("us", settings=SMALL), RelayPlan("eu", account="Charlie")]
    relays = Relays(lab, plans, seconds=10)
    own, partner, stranger = relays.nodes
    viewer = lab.host()
    faults = []

    def expect(node: Node, status: int, path: str, *options: str) -> None:
        answer = curl(viewer, relays.url(path), *options)
        if (answer.server, answer.status) != (node.host.address, status) or answer.redirects > 1:
            faults.append(f"{path}: {status} from {node.host.address} was expected, not {answer}")

    denied = "ab" * 32
    own.command(f"relay deny {denied}")
    until("the film", lambda: curl(viewer, relays.url("v1/content/ID"), "-r0-", "-o/dev/null").status == 206)
    until("the stranger", lambda: stranger.host.address in curl(viewer, relays.url("v1/relays?others=1")).text)
    expect(own, 206, "v1/content/ID")
    require(stranger.host.address not in curl(viewer, relays.url("watch/ID")).text, "the page names a stranger")

    with full(own):
        expect(partner, 206, "v1/content/ID")
        expect(partner, 200, "watch/ID?t=3")
        expect(own, 451, f"v1/content/{denied}")
        expect(own, 451, f"embed/{denied}")
        expect(own, 503, "v1/content/ID", "-H", "Cache-Control: only-if-cached")
        expect(own, 503, "v1/content/ID?via=1")
        require(partner.host.address not in curl(viewer, relays.url("v1/relays")).text, "the old list has changed")
        require('"region":"us"' in curl(viewer, relays.url("v1/relays?others=1")).text, "no other region is listed")

        with full(partner):
            first = curl(viewer, relays.url("watch/ID"), "-H", "Accept: text/html")
            require(first.status == 503 and first.redirects <= 1 and "<h1>" in first.text, f"all are full: {first}")
            until("the partner's failed check", lambda: own.metric("nsn_http_partners") == 0)
            expect(own, 503, "v1/content/ID")
        until("the partner's return", lambda: own.metric("nsn_http_partners") == 1)

    # The end of the month's traffic is for the present viewers.
    limit_month(own, round(own.rpc("relay_v1_status")["traffic"]["month_bytes"] * 1.04))
    expect(partner, 200, "watch/ID")
    expect(own, 206, "v1/content/ID")
    expect(own, 451, f"watch/{denied}")

    for node in (own, stranger):
        node.command("relay drain --wait 1s")
    expect(partner, 206, "v1/content/ID")
    until("another region", lambda: relays.source.command(f"content get {relays.film} --region eu -o copy --json"))

    require(not faults, "; ".join(faults))
    return [Result("at_stranger", stranger.metric("nsn_http_requests_total"), "requests", at_most=0)]


def secrets(lab: Lab) -> list[Result]:
    """A drained relay keeps each page whose fragment has a secret, and a private film plays from its partner."""
    relays = Relays(lab, [RelayPlan("eu", NEAR), RelayPlan("us", Line(20, 80, loss_percent=1))], seconds=30)
    own, partner = relays.nodes
    film, fragment = relays.publish_private()
    viewer = lab.host()
    own.command("relay drain")

    paths = ["upload", "v1/uploads", "film/-/a", "embed/-/a", f"private/{film}", f"private/embed/{ALICE}/a"]
    redirected = [path for path in paths if curl(viewer, relays.url(path)).redirects > 0]
    location = viewer.run("curl", "-sI", relays.url(f"watch/{film}"))
    require(partner.host.address in location and "via=1#" in location, f"a fragment would be kept: {location}")

    for path, mode in ((f"private/{film}", "page"), (f"private/embed/{film}", "frame")):
        browser = Browser(viewer, relays.url(path) + fragment, mode)
        browser.wait_playing(own.host.address)
        browser.close()
    return [Result("redirected", len(redirected), "paths", at_most=0, detail=dict.fromkeys(redirected, 1))]


def refused(lab: Lab) -> list[Result]:
    """All players start from the link of a relay that is full, has used up its month, or is drained."""
    relays = Relays(lab, [RelayPlan("eu", NEAR, SMALL), RelayPlan("us", FAR)])
    own, partner = relays.nodes
    relays.go_live()
    viewer = lab.host()
    play(viewer, "ffmpeg", relays.url("v1/content/ID"), 1)

    def start_all(name: str) -> Result:
        answer = curl(viewer, relays.url("v1/content/ID"))
        require((answer.server, answer.text) == (partner.host.address, "ftyp"), f"{name}: curl has got {answer}")
        # VLC reads 15 s at a time, and plays all of them.
        film = relays.url("v1/content/ID.mp4")
        waits = {player: play(viewer, player, film, 15 if player == "vlc" else 4) for player in PLAYERS}
        play(viewer, "ffmpeg", relays.url(f"v1/live/{ALICE}.m3u8"), 3)
        viewer.run(*"mpv --no-config --no-ytdl --vo=null --frames=45".split(), relays.url(f"v1/live/{ALICE}.mp4"))

        for path, mode in (("watch/ID", "page"), ("embed/ID", "frame"), (f"channel/{ALICE}", "page")):
            browser = Browser(viewer, relays.url(path), mode)
            browser.wait_playing(partner.host.address)
            browser.close()
        return Result(name, max(waits.values()), "s to start", at_most=5, detail=waits)

    with full(own):
        results = [start_all("full")]
    limit_month(own, 1)
    results.append(start_all("used_up"))

    limit_month(own, 0)
    until("the new month", lambda: curl(viewer, relays.url("health")).status == 200)
    own.command("relay drain")
    return [*results, start_all("drained")]


def open_players(relays: Relays) -> dict[str, Browser]:
    """Plays films and the live stream from the first relay, in each kind of player."""
    relays.source.host.run(*f"ffmpeg -i {relays.video} -s 160x90 -preset ultrafast -g 15 small.mp4".split())
    qualities = relays.source.command(f"content publish {relays.video} --quality small.mp4").split()[-1]
    private, fragment = relays.publish_private("--quality small.mp4")
    channel = re.findall('src="(.*)"', relays.source.command(f"channel show {ALICE}"))[0]

    own = relays.nodes[0].host.address
    pages = {
        "live": (relays.url(f"channel/{ALICE}"), "page"),
        "live_element": (f"https://{own}#{channel}", "element"),
        "element": (f"https://{own}#{qualities}", "element"),
        "private": (relays.url(f"private/{private}") + fragment, "page"),
        "stream": (relays.url(f"watch/{qualities}"), "stream"),
        "frame": (relays.url("embed/ID"), "frame"),
        "page": (relays.url("watch/ID"), "page"),
    }
    browsers = {}
    for name, (url, mode) in pages.items():
        browsers[name] = Browser(relays.lab.host(), url, mode)
        browsers[name].wait_playing(own)
    return browsers


def failure(how: str, lab: Lab) -> list[Result]:
    """Pages, the element and a private film play on at the far relay after the near one has failed."""
    relays = Relays(lab, [RelayPlan("eu", NEAR, PACED), RelayPlan("us", FAR, PACED)])
    own, partner = relays.nodes
    relays.go_live()
    browsers = open_players(relays)

    def elsewhere() -> list[str]:
        return [name for name, browser in browsers.items() if own.host.address not in browser.states()[-1].source]

    # The element tries other relays while its own is slow.
    require(all("element" in name for name in elsewhere()), f"a page has left a working relay: {elsewhere()}")
    until("the elements' return to the near relay", lambda: not elsewhere())
    failed_at = relays.fail(own, how)
    at_once(lambda browser: browser.wait_playing(partner.host.address), list(browsers.values()))
    time.sleep(10)

    jump = max(browser.largest_jump() for name, browser in browsers.items() if "live" not in name)
    stalls = [Result(name, it.longest_stall(failed_at), "s of stall", at_most=5) for name, it in browsers.items()]

    relays.fail(partner, "kill")
    until("the message", lambda: "connection was lost" in browsers["page"].states()[-1].notice)
    partner.start()
    browsers["page"].wait_playing()
    return [*stalls, Result("jump", jump, "s of film", at_most=1)]


def nearest(lab: Lab) -> list[Result]:
    """A viewer that opens the link of a far relay ends at the near one."""
    relays = Relays(lab, [RelayPlan("us", FAR), RelayPlan("eu", NEAR)])
    near = relays.nodes[1].host.address
    relays.go_live()

    results = []
    for mode, path in {"page": "watch/ID", "frame": "embed/ID", "live": f"channel/{ALICE}"}.items():
        browser = Browser(lab.host(), relays.url(path), mode)
        browser.wait_playing(near)
        states = browser.states()
        moved = next(state for state in states if near in state.source)
        results.append(Result(mode, moved.at - states[0].at, "s until the change", at_most=5))
        browser.close()
    return results


def crowd(is_limit_set: bool, lab: Lab) -> list[Result]:
    """45 players at 1 Mbit/s open one link within 90 s. Three relays have 20 Mbit/s each, by setting or by line."""
    by_setting = RelayPlan("eu", settings="shards.server.bytes_per_second = 2_500_000")
    relays = Relays(lab, [by_setting if is_limit_set else RelayPlan("eu", Line(20, 20))] * 3)

    def player(number: int, host: Host) -> Player:
        link = Link(host, HTTPS_PORT, f"/v1/content/{relays.film}", relays.nodes[0].host.address)
        return Player(link, 150 - 2 * number, wait=2 * number, address=host.address)

    outcomes = Counter(at_once(Player.play, [player(number, lab.host()) for number in range(45)]))
    detail = {key: float(outcomes[key]) for key in ("stalled", "refused", "broken")}
    detail["redirected"] = relays.nodes[0].metric("nsn_http_redirects_total")
    return [Result("played", outcomes["played"], "players", at_least=45, detail=detail)]


def shared_name(lab: Lab) -> list[Result]:
    """Three relays share a name, and are restarted one after the other, twice."""
    relays = Relays(lab, [RelayPlan("eu", Line(20, 20), PACED)] * 3, is_shared=True)
    film = f"https://{SHARED_NAME}/v1/content/{relays.film}.mp4"
    seconds = 180
    browsers = {
        "page": Browser(lab.host(), f"https://{SHARED_NAME}/watch/{relays.film}"),
        "video": Browser(lab.host(), film),
    }
    for browser in browsers.values():
        browser.wait_playing()

    began = time.time()
    with ThreadPoolExecutor() as threads:
        hosts = {name: lab.host() for name in ("vlc", "mpv")}
        players = {name: threads.submit(play, host, name, film, seconds) for name, host in hosts.items()}
        # VLC loads over a megabyte before it starts, which takes long at this rate.
        until("VLC's start", lambda: "Stream buffering done" in (hosts["vlc"].folder / "vlc.log").read_text())
        starts = {"vlc": time.time() - began, "mpv": 0}

        for number in (0, 1, 2, 0, 1, 2):
            time.sleep(5)
            relays.nodes[number].stop()
            relays.nodes[number].start()
            relays.nodes[number].wait_for_overlay()
        require(time.time() < began + seconds * 2 / 3, "the players had their film before the last restart")

    results = [Result(name, wait.result() - starts[name], "s of stall", at_most=5) for name, wait in players.items()]
    results += [Result(name, it.longest_stall(began), "s of stall", at_most=5) for name, it in browsers.items()]

    first, _, last = relays.nodes
    last.stop()
    until("doctor's warning", lambda: f"at {last.host.address}" in first.command("doctor", may_fail=True))
    return results
