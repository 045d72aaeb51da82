"""Cases of uploads over HTTPS: their use of a line, the node's memory, and viewers beside them."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from certificates import https_settings
from network import MBIT, MIB, Host, Lab, Line, require, until
from results import Result
from servers import Node, make_film
from viewers import Player, at_once


def super_node(lab: Lab, settings: str = "") -> Node:
    host = lab.host()
    node = Node(host, "--super-node", settings=f"{https_settings(host)}http.upload.room = '16GiB'\n{settings}")
    until("HTTPS", lambda: (node.rpc("relay_v1_status")["http"] or {}).get("https"))
    return node


def invite(node: Node, name: str) -> str:
    return str(json.loads(node.command(f"upload invite {name} --json"))["token"])


def put(client: Host, node: Node, token: str, film: Path, version: str = "2") -> float:
    """Uploads with curl, and returns the seconds until it has the link."""
    # curl 7.88 spins while an HTTP/2 window is closed, and the node's services yield to other programs.
    command = f"nice -n 19 curl -fsS --http{version} -w %{{http_version}} --oauth2-bearer {token} -T {film}"
    began = time.monotonic()
    answer = client.run(*command.split(), f"https://{node.host.address}/v1/uploads/")
    require("/film/" in answer and answer.split()[-1] == version, answer)
    return time.monotonic() - began


def use(line: Line, mib: int, lab: Lab) -> list[Result]:
    """The share of a line that the film's bytes take, from the request to the link."""
    node = super_node(lab)
    token = invite(node, "line")
    client = lab.host(line)

    results = []
    for version in ("1.1", "2"):
        seconds = put(client, node, token, make_film(lab, mib), version)
        results.append(Result(f"http{version[0]}", 100 * mib * MIB / (seconds * line.mbit * MBIT), "%", at_least=80))
    return results


def memory_growth(lab: Lab, mib: int) -> float:
    """By how many MiB the anonymous memory of a new node grows at most during an upload."""
    node = super_node(lab, "http.upload.bytes_per_second = '1GiB'")
    status = Path(f"/proc/{node.host.processes['node'].pid}/status")
    token = invite(node, "memory")

    def anonymous() -> float:
        return int(re.findall(r"RssAnon:\s*(\d+)", status.read_text())[0]) / 1024

    # The allocator returns the memory of the start within ten seconds.
    time.sleep(15)
    samples = [anonymous()]
    with ThreadPoolExecutor(1) as thread:
        upload = thread.submit(put, lab.host(), node, token, make_film(lab, mib))
        while not upload.done():
            samples.append(anonymous())
            time.sleep(0.05)
        upload.result()

    node.stop()
    return max(samples) - samples[0]


def memory(lab: Lab) -> list[Result]:
    """5 GB against 500 MB. Needs 11 GB of disk."""
    small = memory_growth(lab, 477)
    large = memory_growth(lab, 4770)
    return [Result("more", large - small, "MiB", at_most=16, detail={"500MB": small, "5GB": large})]


def viewers(lab: Lab) -> list[Result]:
    """50 players at 1 Mbit/s, beside 16 uploads at the default rate, which take as long."""
    node = super_node(lab)
    link = node.link(node.publish(make_film(lab, 16)))
    players = [Player(link, 30, wait=number / 5) for number in range(50)]
    clients = [(lab.host(), invite(node, f"client{number}")) for number in range(4)]

    with ThreadPoolExecutor(16) as threads:
        uploads = [threads.submit(put, host, node, token, make_film(lab, 64)) for host, token in clients * 4]
        outcomes = at_once(Player.play, players)
        seconds = [upload.result() for upload in uploads]

    detail = {"first_upload_s": min(seconds), "last_upload_s": max(seconds)}
    return [Result("stalled", len(players) - outcomes.count("played"), "players", at_most=0, detail=detail)]
