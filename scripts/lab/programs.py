"""The programs that people watch with: curl, ffmpeg, VLC, mpv and Chromium."""

import json
import time
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

from network import Host, Lab, require, until

REPOSITORY = Path(__file__).resolve().parents[2]

# VLC refuses to run as root.
UNPRIVILEGED = "setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/nonexistent"

# Shell commands that play $1 seconds of the address $0 in real time.
PLAYERS = {
    "ffmpeg": 'ffmpeg -nostdin -v error -xerror -re -t "$1" -i "$0" -c copy -f null -',
    "mpv": 'mpv --no-config --no-ytdl --load-scripts=no --vo=null --ao=null --quiet --length="$1" "$0" >mpv.log 2>&1',
    "vlc": f'{UNPRIVILEGED} vlc -I dummy -V dummy -A dummy -vv --no-dbus --play-and-exit --run-time="$1" "$0" '
    "2>vlc.log; grep -q 'Received first picture' vlc.log",
}


def make_video(lab: Lab, seconds: int) -> Path:
    """A film of 1 Mbit/s with a keyframe each second."""
    noise = "-f lavfi -i testsrc2=size=320x180:rate=15,noise=alls=30:allf=t -t 10 -c:v libx264 -preset ultrafast -g 15"
    lab.router.run("ffmpeg", *f"{noise} -b:v 1M -maxrate 1M -bufsize 500k -x264-params nal-hrd=cbr loop.mp4".split())
    lab.router.run("ffmpeg", *f"-stream_loop -1 -i loop.mp4 -t {seconds} -c copy -movflags faststart film.mp4".split())
    return lab.router.folder / "film.mp4"


def play(host: Host, player: str, url: str, seconds: int) -> float:
    """Plays a part of a film. Returns the seconds that this took beyond its length."""
    began = time.monotonic()
    host.run("sh", "-c", PLAYERS[player], url, str(seconds), seconds=seconds + 60)
    took = time.monotonic() - began
    # Players take a broken response for the end of the film. VLC stops when it has read that far.
    require(took > seconds - 2, f"{player} has ended after {took:.0f} of {seconds} s")
    return took - seconds


@dataclass(frozen=True)
class Answer:
    """The last response that curl has got; the status is 0 without one."""

    status: int
    redirects: int
    server: str
    text: str


def curl(host: Host, url: str, *options: str) -> Answer:
    """Follows redirects. Of a film it reads the first bytes."""
    report = "\n%{http_code} %{num_redirects} %{remote_ip}"
    output = host.run("curl", "-sL", "-m10", "-r4-7", "-w", report, *options, url, may_fail=True)
    text, _, last_line = output.rpartition("\n")
    status, redirects, server = last_line.split(" ")
    return Answer(int(status), int(redirects), server, text)


@dataclass(frozen=True)
class PlayerState:
    """What a page's player did at the Unix time `at`. `time` is its position in seconds."""

    at: float
    time: float
    source: str
    notice: str


class Browser:
    """Chromium at a page whose film it plays. relay/web/test/pages/viewer.js has the modes."""

    def __init__(self, host: Host, url: str, mode: str = "page") -> None:
        self.name = f"{mode}-{len(host.processes)}"
        self.url = url
        self.log = host.start(self.name, "node", str(REPOSITORY / "relay/web/test/pages/viewer.js"), url, mode)
        self.process = host.processes[self.name]
        host.cleanup.callback(self.close)

    def close(self) -> None:
        self.process.terminate()
        self.process.wait(30)

    def states(self, since: float = 0) -> list[PlayerState]:
        lines = self.log.read_text().split("\n")[:-1]
        states = [PlayerState(**json.loads(line)) for line in lines if line.startswith("{")]
        return [state for state in states if state.at >= since]

    def wait_playing(self, source: str = "", seconds: float = 90) -> None:
        """Waits until the film has advanced for about two seconds, from a source whose address has this text."""
        began = time.time()
        until(
            f"{self.name} at {self.url} to play from {source or 'any relay'}",
            lambda: len({state.time for state in self.states(began) if source in state.source}) > 20,
            seconds,
        )

    def longest_stall(self, since: float) -> float:
        """The longest time in which the position has not advanced, in seconds."""
        states = self.states(since)
        times = [since]
        times += [new.at for old, new in zip(states, states[1:], strict=False) if 0 < new.time - old.time < 1]
        times += [states[-1].at]
        return max(later - earlier for earlier, later in zip(times, times[1:], strict=False))

    def largest_jump(self) -> float:
        """By how many seconds a change of the source has moved the position."""
        states = [state for state in self.states() if state.time > 0]
        parts = [list(part) for _, part in groupby(states, lambda state: state.source)]
        return max((abs(new[0].time - old[-1].time) for old, new in zip(parts, parts[1:], strict=False)), default=0)
