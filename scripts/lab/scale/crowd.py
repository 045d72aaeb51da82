"""The case `viewers`: a relay with default settings and 15,000 connected viewers."""

import resource
import sys
import time
from dataclasses import dataclass

from network import MIB, Lab
from nodes import opener
from results import Result
from servers import Node, make_film
from usage import KIB, Usage, read_usage

from scale.audience import IdleViewers, Players, https_on_loopback

# No player reaches the film's end, where it would reconnect.
FILM_MIB = 10
FILM_MBIT = 1
IDLE_REQUEST_BYTES = 16 * KIB


@dataclass(frozen=True)
class Size:
    viewers: int
    players: int
    idle_seconds: int
    play_seconds: int


FULL = Size(viewers=15_000, players=1000, idle_seconds=12, play_seconds=30)
QUICK = Size(viewers=1000, players=50, idle_seconds=3, play_seconds=5)


def measure_cpu(node: Node, seconds: int) -> float:
    """Waits, and returns the node's CPU time meanwhile, in percent of a core."""
    before = read_usage(node.pid)
    time.sleep(seconds)
    return 100 * (read_usage(node.pid).cpu_seconds - before.cpu_seconds) / seconds


def memory_for_each(name: str, count: int, before: Usage, after: Usage) -> Result:
    detail = {"before_mib": before.memory / MIB, "after_mib": after.memory / MIB}
    return Result(name, (after.memory - before.memory) / max(count, 1) / KIB, "KiB", detail=detail)


def print_diagnosis(relay: Node) -> None:
    """Prints what `doctor` says about the limit on viewers. Its whole report is kept as a log."""
    report = relay.command("doctor", may_fail=True)
    (relay.host.folder / "doctor.log").write_text(report)
    for line in report.splitlines():
        if "viewer_limit:" in line:
            print(f"doctor: {line.strip()}", file=sys.stderr)


def viewers(lab: Lab) -> list[Result]:
    size = QUICK if lab.is_quick else FULL
    source = Node(lab.host(), "--super-node")
    host = lab.host()
    relay = Node(host, "--relay", source, https_on_loopback(host))
    relay.wait_for_overlay()

    file = make_film(lab, FILM_MIB)
    film = source.publish(file)
    # Fills the cache, whose memory would otherwise count as that of viewers.
    with host.entered(), opener.open(relay.link(film).url, timeout=60) as response:
        response.read()
    empty_cpu = measure_cpu(relay, size.idle_seconds)
    empty = read_usage(relay.pid)

    idle = IdleViewers(host, film, file.read_bytes()[:IDLE_REQUEST_BYTES])
    idle.connect(size.viewers - size.players)
    admitted = len(idle.connections)
    idle_cpu = measure_cpu(relay, size.idle_seconds)
    connected = read_usage(relay.pid)

    players = Players(host, [film], size.players, FILM_MBIT, size.play_seconds)
    idle.request_again()
    players.wait_until_started()
    # The last players fill their buffers.
    time.sleep(2)
    playing = read_usage(relay.pid)
    connections = relay.metric("nsn_http_connections")
    print_diagnosis(relay)

    idle.request_again(idle_seconds=0)
    played = players.results()
    idle.request_again(idle_seconds=0)

    limit = resource.prlimit(host.processes["node"].pid, resource.RLIMIT_NOFILE)[0]
    return [
        Result("connected", connections, "viewers", at_least=size.viewers),
        *idle.results(),
        *played,
        memory_for_each("idle_memory", admitted, empty, connected),
        memory_for_each("player_memory", size.players, connected, playing),
        Result("idle_cpu", idle_cpu, "% of a core", detail={"without_viewers": empty_cpu}),
        Result("descriptors", playing.descriptors, "files", detail={"empty": empty.descriptors, "limit": limit}),
    ]
