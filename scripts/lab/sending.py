"""Cases with a chain or with released programs: publishing, live streams, and fetching between versions."""

import filecmp
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from fetching import LOSSY
from network import MBIT, MIB, Failed, Host, Lab, Line, until
from results import Result
from servers import HTTP_PORT, Link, Node, make_film
from viewers import at_once, download

# Blocks of this chain come each second.
CHAIN = "--chain dev-fast"
VALIDATOR = f"{CHAIN} --alice --validator --force-authoring --super-node"
ALICE = "5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY"
RELEASES = ("2c9b1cb", "6e46441", "b303d338", "622e5927", "910eca11", "e4dc9869")
LIVE_MBIT = 6


def key_file(host: Host, account: str) -> Path:
    key = host.folder / "account.key"
    key.write_text(f"//{account}")
    key.chmod(0o600)
    return key


def storage_nodes(lab: Lab, program: str = "") -> str:
    """Starts a chain with two storage nodes, and returns the URL of its JSON-RPC."""
    options = f"{VALIDATOR} --unsafe-rpc-external --rpc-methods unsafe --rpc-cors all"
    first = Node(lab.host(), options, program=program)
    second = Node(lab.host(), f"{CHAIN} --super-node", first, program=program)
    until("blocks", lambda: int(second.rpc("chain_getHeader")["number"], 16) > 2)

    def register(node: Node) -> None:
        key = key_file(node.host, "Bob" if node is first else "Charlie")
        node.command(f"peer bind --key-file {key}")
        node.command(f"storage register --room 64GiB --force --key-file {key}")

    at_once(register, [first, second])
    return f"http://{first.host.address}:9944"


def upload(host: Host, film: Path, rpc: str, program: str = "") -> float:
    """Publishes two copies, and returns the seconds of the whole command."""
    arguments = f"content publish {film} --key-file {key_file(host, 'Dave')} --copies 2 --json --rpc {rpc}"
    began = time.monotonic()
    host.run(program or os.environ["NSN_NODE"], *arguments.split(), seconds=420)
    return time.monotonic() - began


def publish(line: Line, mib: int, lab: Lab) -> list[Result]:
    """A publisher behind a line. Time and bytes include the registration and the second copy."""
    publisher = lab.host(line)
    seconds = upload(publisher, make_film(lab, mib), storage_nodes(lab))
    use = 100 * mib * MIB / (seconds * line.mbit * MBIT)
    return [
        Result("use", use, "% of the line", at_least=75, detail={"seconds": seconds}),
        Result("bytes", publisher.traffic().sent / (mib * MIB), "x the film", at_most=1.15),
    ]


def live(lab: Lab) -> list[Result]:
    """A live stream crosses the lossy line twice: from its sender to the super-node, and on to a relay.

    The relay's first handshakes are lost, so that it begins over the overlay.
    """
    options = f"{VALIDATOR} --unsafe-rpc-external --rpc-cors all"
    source = Node(lab.host(), options, settings=f'shards.live.accept = ["{ALICE}"]')
    relay = Node(lab.host(LOSSY), f"{CHAIN} --relay", source)

    sender = lab.host(LOSSY)
    arguments = f"live --account {key_file(sender, 'Alice')} --name Lines --to {source.shards}"
    log = sender.start("live", source.program, *arguments.split(), "--rpc", f"http://{source.host.address}:9944")
    noise = "-f lavfi -i testsrc2=size=640x360:rate=30,noise=alls=60:allf=t -t 10 -c:v libx264 -preset ultrafast -g 30"
    rate = f"-b:v {LIVE_MBIT}M -maxrate {LIVE_MBIT}M -bufsize 1M -x264-params nal-hrd=cbr"
    sender.run("ffmpeg", *f"{noise} {rate} loop.mp4".split())
    bytes_per_second = (sender.folder / "loop.mp4").stat().st_size / 10
    until("the sender", lambda: "waiting for the encoder" in log.read_text())
    sender.start("encoder", "ffmpeg", *"-re -stream_loop -1 -i loop.mp4 -c copy -f flv rtmp://127.0.0.1/live".split())

    link = Link(relay.host, HTTP_PORT, f"/v1/live/{ALICE}.mp4")
    block = f"from {relay.host.address} ipproto udp dport 9003 blackhole"
    lab.router.ip(f"rule add {block}")
    until("the stream at its source", lambda: download(replace(link, host=source.host), 1).size)
    with suppress(Failed):
        download(link, 2)
    lab.router.ip(f"rule delete {block}")
    until("the stream", lambda: download(link, 10).mbit > LIVE_MBIT / 2)

    copy = lab.folder / "copy"
    copy.touch()
    # Seconds by which what has arrived is behind the clock.
    lags = []
    with ThreadPoolExecutor() as background:
        began = time.monotonic()
        watching = background.submit(download, link, 60 if lab.is_quick else 600, to=str(copy))
        while not watching.done():
            lags.append(time.monotonic() - began - copy.stat().st_size / bytes_per_second)
            time.sleep(0.1)

    if watching.result().is_complete:
        raise Failed(f"the stream ended after {watching.result().seconds} s")
    detail = {"mbit": watching.result().mbit, "at_the_end": lags[-1]}
    return [Result("lag", max(lags), "s behind the clock at most", at_most=2, detail=detail)]


def released_program(release: str) -> str:
    if "NSN_RELEASED" not in os.environ:
        raise Failed("NSN_RELEASED is not set; scripts/released.sh builds the programs and prints its value")
    return f"{os.environ['NSN_RELEASED']}/{release}/nsn-node"


def released(release: str, lab: Lab) -> list[Result]:
    """A released relay fetches from this version over a line, and this version from a released super-node."""
    old = released_program(release)
    film = make_film(lab, 8)
    intact = 0
    for source_program, relay_program in (("", old), (old, "")):
        source = Node(lab.host(Line(20, 100, 0.1)), "--super-node", program=source_program)
        settings = f'shards.upstream.super_nodes = ["{source.shards}"]'
        relay = Node(lab.host(), "--relay", settings=settings, program=relay_program)
        relay.command(f"content get {source.publish(film)} --from {relay.shards} -o copy")
        intact += filecmp.cmp(film, relay.host.folder / "copy", shallow=False)
    return [Result("intact", intact, "films", at_least=2, in_each_run=True)]


def released_publish(lab: Lab) -> list[Result]:
    """The latest release publishes on storage nodes of this version, and the other way round on a slow line."""
    old = released_program(RELEASES[-1])
    from_old = upload(lab.host(Line(20, 40)), make_film(lab, 10), storage_nodes(lab), old)
    to_old = upload(lab.host(Line(2, 40)), make_film(lab, 10), storage_nodes(lab, old))
    return [Result("from", from_old, "s", at_most=150), Result("to", to_old, "s", at_most=150)]
