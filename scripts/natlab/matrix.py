"""Transfers 1 MiB of video between real nodes behind each pair of NATs.

Run by `scripts/natlab.sh matrix`, which creates the lab with the sites a_KIND and b_KIND of each
kind. In the cell A.B, a super-node behind A publishes a video. Then a relay that knows only the
bootnode starts behind B, and the video is fetched through it. Measures the time from the relay's
first overlay peer until the video has arrived and the two nodes are connected directly or by hole
punching, if their NATs allow that. The cells of a row share the super-node; each has a new relay.
Each row has its own bootnode, and its nodes run until its end, so that no cell waits for nodes that
have left.
"""

import argparse
import hashlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from lab import BOOT, BOOT_IPV6, BOOT_SECOND, STUN_PORT, TURN_PASSWORD, TURN_USER, Lab, say
from results import print_result
from selftest import IPV6_KINDS, KINDS as IPV4_KINDS, punchable

KINDS = [*IPV4_KINDS, *IPV6_KINDS]

RPC_PORT = 9944
METRICS_PORT = 9615
VIDEO_BYTES = 1024 * 1024

# Round trip between two sites in milliseconds.
RTT_MS = 100
# Target time of a cell in seconds.
TARGET = 5
# Exit status with `--must best` if all transfers succeeded, but some connections or times could be
# better.
NOT_BEST = 3
# Target time without STUN servers. The nodes know a circuit relay, the bootnode.
TARGET_NO_STUN = 8
# Timeout of a cell in seconds, and with `--must path`, where it only ends a cell that hangs.
LIMIT = 20
PATH_LIMIT = 120
# Timeout for the start of a node in seconds. A debug build first compiles the runtime.
START_LIMIT = 60
# Timeout in seconds for joining the overlay, and for a new provider record in the directory.
# Neither is part of the measured time.
JOIN_LIMIT = 30
# With --turn: timeout in seconds for a connection over TURN after the transfer, if hole punching is
# impossible. An allocation over TCP begins after one over UDP has failed (7.5 s), and a circuit is
# replaced after 5 s.
TURN_LIMIT = 30
# Timeout in seconds for stopping nodes.
STOP_LIMIT = 5
# Interval of queries to a node, and delay after a failed fetch, in seconds.
POLL = 0.05
RETRY = 0.25


# Connection methods that are as good as the best one of a pair of NATs. After hole punching, a
# connection is as good as a direct one. If the best is a relayed connection, any method is
# accepted.
BEST = {way: ("direct", "punched") for way in ("direct", "punched")}
BEST["relayed"] = ("direct", "punched", "turn", "relayed")


class Failed(Exception):
    """A cell failed or cannot be measured."""


def best_possible(a, b):
    """The best possible connection between two kinds: direct, punched or relayed."""
    if a in IPV6_KINDS and b in IPV6_KINDS:
        return "direct"
    a, b = IPV6_KINDS.get(a, a), IPV6_KINDS.get(b, b)
    if None in (a, b):
        return "relayed"
    # These kinds accept connections from any address, over TCP if the other side has no UDP.
    if {a, b} & {"open", "full_cone"}:
        return "direct"
    return "punched" if punchable(a, b) else "relayed"


class Node:
    """A running nsn-node on a site."""

    def __init__(self, world, where, *options, settings="", prefix=(), port_offset=0):
        """`settings` are added to those of the world. `prefix` is a command that runs the node. `port_offset`
        moves the ports of the chain, for a second node on a host."""
        self.rpc_port = RPC_PORT + port_offset
        self.world, self.where = world, where
        self.folder = f"{world.folder}/{where}-{world.next_number()}"
        os.mkdir(self.folder)
        self.key = f"{self.folder}/key"
        world.node("key", "generate-node-key", "--file", self.key)
        self.peer = world.node("key", "inspect-node-key", "--file", self.key).strip()
        self.log = f"{self.folder}/log"
        config = f"{self.folder}.toml"
        with open(config, "w") as file:
            file.write(world.settings + settings)
        self.command = [
            "ip", "netns", "exec", world.lab.namespace(where), *prefix, world.binary,
            "--chain", world.chain, "--base-path", f"{self.folder}/data",
            "--node-key-file", self.key, "--name", where,
            "--port", str(30333 + port_offset), "--rpc-port", str(self.rpc_port),
            "--prometheus-port", str(METRICS_PORT + port_offset), "--no-mdns", "--no-telemetry",
            "--nsn-config", config, "-l", os.environ.get("NATLAB_LOG", "nsn=debug"), *options,
        ]
        self.start()

    def start(self):
        """Starts the process, also again after `stop`."""
        self.started = time.monotonic()
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def rpc(self, method, *params, limit=10):
        """Calls a JSON-RPC method from the node's own host. None if it does not answer."""
        connection = http.client.HTTPConnection("127.0.0.1", self.rpc_port, timeout=limit)
        with self.world.lab.tcp(self.where) as sock:
            sock.settimeout(limit)
            try:
                sock.connect(("127.0.0.1", self.rpc_port))
                connection.sock = sock
                body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
                connection.request(
                    "POST", "/", json.dumps(body), {"Content-Type": "application/json"}
                )
                answer = json.load(connection.getresponse())
            except (OSError, ValueError, http.client.HTTPException):
                return None
        return answer.get("result")

    def wait(self, what, limit, found):
        """Waits until `found` returns a true value, and returns that."""
        until = time.monotonic() + limit
        while not (value := found()):
            if self.process.poll() is not None:
                raise Failed(f"{self.where} exited unexpectedly; its log is {self.log}")
            if time.monotonic() > until:
                raise Failed(f"{self.where}: {what} within {limit} s")
            time.sleep(POLL)
        return value

    def join(self):
        """Waits for the first overlay peer. Returns the seconds from the node's start to its first
        RPC answer, and to that peer."""
        self.wait("did not answer over RPC", START_LIMIT, lambda: self.rpc("p2p_v1_status"))
        answers = time.monotonic() - self.started

        def joined():
            return (self.rpc("p2p_v1_status") or {}).get("connected_peers")

        self.wait("did not join the overlay", JOIN_LIMIT, joined)
        return round(answers, 2), round(time.monotonic() - self.started, 2)

    def client(self, *command, where=None):
        """Starts an nsn-node command on the node's host, or on that of the site `where`."""
        return subprocess.Popen(
            ["ip", "netns", "exec", self.world.lab.namespace(where or self.where),
             self.world.binary, *command],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            text=True, errors="replace",
        )

    def knows(self, peer):
        """Whether the node has an overlay connection to `peer`."""
        return (self.rpc("p2p_v1_peer", peer) or {}).get("connected", False)

    def last_log_match(self, *texts):
        """The last log line with one of `texts`, from that text on."""
        found = ""
        with open(self.log, errors="replace") as log:
            for line in log:
                for text in texts:
                    if text in line:
                        found = line[line.index(text):].strip()
        return found


def stop(nodes):
    """Stops nodes. They drain concurrently."""
    for node in nodes:
        node.process.terminate()
    until = time.monotonic() + STOP_LIMIT
    for node in nodes:
        try:
            node.process.wait(max(0.1, until - time.monotonic()))
        except subprocess.TimeoutExpired:
            node.process.kill()
            node.process.wait()


class World:
    """Shared by all cells: the binary, the chain, the settings and the bootnode."""

    def __init__(self, lab, binary, folder, turn, stun=(BOOT, BOOT_SECOND), preset="dev", limit=LIMIT):
        self.limit = limit
        self.lab, self.binary, self.folder, self.turn = lab, binary, folder, turn
        self.stun, self.preset = stun, preset
        self.numbers = iter(range(1_000_000))
        self.chain = f"{folder}/chain.json"
        self.settings = ""
        self.boot = None
        self.asks_stun = False

    def next_number(self):
        return next(self.numbers)

    def node(self, *command):
        return subprocess.run(
            [self.binary, *command], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL, check=True, text=True,
        ).stdout

    def new_peer(self):
        """A PeerId that no node has."""
        key = f"{self.folder}/key-{self.next_number()}"
        self.node("key", "generate-node-key", "--file", key)
        return self.node("key", "inspect-node-key", "--file", key).strip()

    def prepare(self):
        """Writes the chain specification and the settings."""
        spec = json.loads(self.node("export-chain-spec", "--chain", self.preset))
        # Type Live accepts only globally routable addresses, so a private address does not count as
        # reachable.
        spec.update(name="NSN natlab", id="nsn_natlab", chainType="Live", bootNodes=[])
        with open(self.chain, "w") as file:
            json.dump(spec, file)
        raw = self.node("export-chain-spec", "--chain", self.chain, "--raw")
        with open(self.chain, "w") as file:
            file.write(raw)
        self.choose_settings()

    def choose_settings(self):
        """Chooses the settings: the lab's STUN servers, if this version supports them, and with
        --turn its TURN server."""
        known = json.loads(self.node("config", "--json", "--chain", "dev"))
        settings = ""
        self.asks_stun = "servers" in known["overlay"].get("nat", {}).get("stun", {})
        if self.asks_stun:
            servers = [f"{address}:{STUN_PORT}" for address in self.stun]
            settings = f"[overlay.nat.stun]\nservers = {json.dumps(servers)}\n"
        if self.turn:
            servers = [f"turn:{BOOT}:{STUN_PORT}?transport={way}" for way in ("udp", "tcp")]
            settings += f"[overlay.nat.turn]\nservers = {json.dumps(servers)}\n"
            # A path relative to the settings file.
            settings += 'credentials = "turn-secret"\n'
            with open(f"{self.folder}/turn-secret", "w") as file:
                file.write(f"{TURN_USER}\n{TURN_PASSWORD}\n")
        self.settings = settings

    def start_boot(self, nodes):
        """Starts the bootnode, adds it to `nodes`, and waits until it answers."""
        self.boot = Node(self, "boot")
        nodes.append(self.boot)
        self.boot.wait(
            "did not answer over RPC", START_LIMIT, lambda: self.boot.rpc("p2p_v1_status")
        )

    def bootnodes(self):
        """Options with the bootnode's addresses, the only ones that other nodes are given."""
        # In the block network, nodes that are not validators listen for WebSocket connections.
        options = []
        for host in (f"/ip4/{BOOT}", f"/ip6/{BOOT_IPV6}"):
            options += ["--bootnodes", f"{host}/tcp/30333/ws/p2p/{self.boot.peer}"]
            for port in ("udp/9000/quic-v1", "tcp/9000"):
                options += ["--overlay-bootnodes", f"{host}/{port}/p2p/{self.boot.peer}"]
        return options

    def publish(self, provider, length=VIDEO_BYTES):
        """Publishes a new video on `provider`. Returns its id and digest, and the seconds until the
        directory listed it."""
        video = f"{provider.folder}/video-{self.next_number()}"
        data = os.urandom(length)
        with open(video, "wb") as file:
            file.write(data)
        client = provider.client(
            "content", "publish", video, "--rpc-url", f"http://127.0.0.1:{RPC_PORT}", "--json"
        )
        output, complaint = client.communicate()
        os.remove(video)
        if client.returncode != 0:
            raise Failed(f"publishing failed: {complaint.strip()}")
        content = json.loads(output)["content_id"]
        start = time.monotonic()

        def is_listed():
            found = self.boot.rpc("content_v1_findProviders", content, 20, limit=JOIN_LIMIT) or []
            return any(each["peer_id"] == provider.peer for each in found)

        provider.wait("the directory did not list the video", JOIN_LIMIT, is_listed)
        return content, hashlib.sha256(data).hexdigest(), round(time.monotonic() - start, 2)

    def fetch(self, relay, provider, content, target, detail):
        """Fetches the video through the relay, and returns the time in seconds. Stores the time of
        the overlay connection between the two nodes in `detail`."""
        start, complaint = time.monotonic(), "the relay was still looking"
        detail["connected_s"] = None
        source = f"/ip4/127.0.0.1/udp/9003/quic-v1/p2p/{relay.peer}"
        while True:
            client = relay.client("content", "get", content, "--from", source, "-o", target)
            while client.poll() is None:
                if time.monotonic() - start > self.limit:
                    client.kill()
                    client.communicate()
                    reasons = [complaint, relay.last_log_match("no service record", "dialling failed")]
                    raise Failed("; ".join(filter(None, reasons))[:400])
                if detail["connected_s"] is None and relay.knows(provider.peer):
                    detail["connected_s"] = round(time.monotonic() - start, 2)
                with suppress(subprocess.TimeoutExpired):
                    client.communicate(timeout=POLL)
            complaint = client.communicate()[1].strip().removeprefix("Error: ")
            if client.returncode == 0:
                return time.monotonic() - start
            time.sleep(RETRY)

    def cell(self, provider, content, digest, relay, best):
        """Fetches through a relay that was just started. Returns the seconds until the video has
        arrived and the two nodes are connected by one of the methods in `best`, and details."""
        detail = {}
        try:
            detail["rpc_s"], detail["joined_s"] = relay.join()
            start = time.monotonic()
            target = f"{relay.folder}/video"
            seconds = self.fetch(relay, provider, content, target, detail)
            with open(target, "rb") as file:
                if hashlib.sha256(file.read()).hexdigest() != digest:
                    raise Failed("the bytes differ from those published")
            detail["arrived_s"] = round(seconds, 2)
            detail["first_method"] = reached = method(relay, provider)
            # A relayed connection may be replaced by a better one.
            while reached not in best and time.monotonic() - start < self.limit:
                time.sleep(POLL)
                reached = method(relay, provider)
            if reached in best and reached != detail["first_method"]:
                seconds = time.monotonic() - start
            if self.turn and best is BEST["relayed"]:
                detail["turn_s"] = meet_at_turn(relay, provider)
                reached = method(relay, provider)
            outcome = {"arrived": True, "best": reached in best, "method": reached}
        except Failed as failure:
            seconds, outcome = self.limit, missed(failure)
        return seconds, {**detail, **outcome, "states": [state(provider), state(relay)]}

    def row(self, a, kinds, parallel, report):
        """Runs all cells of one provider. Calls `report` with the result of each."""
        nodes = []

        def start(where, *options):
            nodes.append(Node(self, where, *options))
            return nodes[-1]

        def one(b):
            try:
                content, digest, announced = self.publish(provider)
            except Failed as failure:
                report(a, b, self.limit, missed(failure))
                return
            relay = start(f"b_{b}", "--relay", *self.bootnodes())
            best = BEST[best_possible(a, b)]
            seconds, detail = self.cell(provider, content, digest, relay, best)
            report(a, b, seconds, {**detail, "announced_s": announced})

        try:
            self.start_boot(nodes)
            provider = start(f"a_{a}", "--super-node", *self.bootnodes())
            provider.join()
            with ThreadPoolExecutor(max_workers=parallel) as pool:
                for done in [pool.submit(one, b) for b in kinds]:
                    done.result()
        except Failed as failure:
            for b in kinds:
                report(a, b, self.limit, missed(failure))
        finally:
            stop(nodes)


@contextmanager
def world_of(lab, keep, **settings):
    """A prepared world. Its directory is removed at the end, unless `keep` is set."""
    folder = tempfile.mkdtemp(prefix="nsn-natlab.")
    # SIGTERM runs the cleanup below. The caller removes the lab with all nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        world = World(lab, os.environ["NSN_NODE"], folder, **settings)
        world.prepare()
        yield world
    finally:
        if keep:
            say(f"the nodes' data and logs are kept in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)


def missed(failure):
    """The details of a failed cell."""
    return {"arrived": False, "best": False, "method": "none", "reason": str(failure)}


def state(node):
    """The reachability state of `node` by its own status; "unknown" without an answer."""
    return (node.rpc("p2p_v1_natStatus") or {}).get("state", "unknown")


def method(node, peer):
    """The method of the connection between `node` and `peer`, by the status of `node`; "unknown"
    without one."""
    status = node.rpc("p2p_v1_natStatus") or {}
    for connection in status.get("connections", []):
        if connection.get("peer_id") == peer.peer:
            return connection.get("method", "unknown")
    return "unknown"


def meet_at_turn(node, peer):
    """Seconds until `node` is connected to `peer` over TURN; None after the timeout."""
    start = time.monotonic()
    while method(node, peer) != "turn":
        if time.monotonic() - start > TURN_LIMIT:
            return None
        time.sleep(POLL)
    return round(time.monotonic() - start, 2)


def parse(arguments):
    """Parses the arguments, with `cells` as pairs."""
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh matrix", add_help=False)
    parser.add_argument("cells", nargs="*", metavar="CELL")
    parser.add_argument("--rtt", type=int, default=RTT_MS)
    parser.add_argument("--no-stun", action="store_true")
    parser.add_argument("--turn", action="store_true")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--keep", action="store_true")
    parser.add_argument("--must", choices=("arrive", "path", "best"))
    parser.add_argument("--parallel", type=int, default=1)
    options = parser.parse_args(arguments)
    chosen = []
    for name in options.cells or KINDS:
        a, _, b = name.partition(".")
        if a not in KINDS or (b and b not in KINDS):
            parser.error(f"unknown cell {name}; use A.B or A, with the kinds: {' '.join(KINDS)}")
        chosen += [(a, kind) for kind in ([b] if b else KINDS)]
    options.cells = list(dict.fromkeys(chosen))
    if not 1 <= options.parallel <= len(KINDS):
        parser.error(f"--parallel takes 1 to {len(KINDS)}")
    return options


def show(results, group, stream):
    """Prints the results as a table."""
    rows = [["", *KINDS]]
    for a in KINDS:
        row = [a]
        for b in KINDS:
            seconds, detail = results.get((a, b), (None, None))
            if detail is None:
                row.append("-")
            elif detail["best"]:
                row.append(f"{seconds:.1f} s {detail['method']}")
            elif detail["arrived"]:
                row.append(f"{detail['arrived_s']:.1f} s {detail['method']}!")
            else:
                row.append(f"FAILED ({detail['in_principle']})")
        rows.append(row)
    widths = [max(len(row[at]) for row in rows) for at in range(len(rows[0]))]
    print(f"{group}: rows publish, columns fetch. FAILED shows the best possible connection in\n"
          "parentheses; ! means that a better connection is possible.", file=stream)
    for row in rows:
        cells = (word.ljust(width) for word, width in zip(row, widths))
        print("  ".join(cells).rstrip(), file=stream)


def idle_faults(lab, sites, stun_dead):
    """The NATs and faults that had no effect on these sites, by their packet counters."""
    counted, kinds, idle = lab.counters(), lab.sites(), []
    if stun_dead and not counted.get(("boot", "stun_dead", "silenced")):
        idle.append("STUN servers that are silent")
    for where in sorted(sites):
        kind = kinds[where].kind
        # Nodes with IPv6 may not use their NAT.
        if kind == "open" or kind in IPV6_KINDS:
            continue
        for name in ("translated", "blocked_udp") if kind == "udp_blocked" else ("translated",):
            if not counted.get((f"{where}.nat", "lab", name)):
                idle.append(f"{name} of {where}.nat")
    return idle


def main():
    if sys.argv[1:2] == ["--check"]:
        cells = parse(sys.argv[2:]).cells
        print(*dict.fromkeys(site for a, b in cells for site in (f"a_{a}={a}", f"b_{b}={b}")))
        return
    lab, options = Lab(sys.argv[1], sys.argv[2]), parse(sys.argv[3:])
    group = "nat.nostun" if options.no_stun else "nat.matrix"
    target = TARGET_NO_STUN if options.no_stun else TARGET
    results = {}

    def result(name, value, detail):
        if options.json:
            print_result(name, value, "s", target, detail)

    def report(a, b, seconds, detail):
        detail["in_principle"] = best_possible(a, b)
        results[a, b] = (seconds, detail)
        outcome = detail["method"] if detail["arrived"] else f"FAILED: {detail['reason']}"
        if detail["arrived"] and not detail["best"]:
            outcome += f", although {detail['in_principle']} is possible"
        say(f"  {a}.{b}: {seconds:.1f} s, {outcome}")
        result(f"{group}.{a}.{b}", seconds, detail)

    if options.rtt:
        lab.do("delay", str(options.rtt))
    if options.no_stun:
        lab.do("kill-stun")
    limit = PATH_LIMIT if options.must == "path" else LIMIT
    with world_of(lab, options.keep, turn=options.turn, limit=limit) as world:
        for a in dict.fromkeys(a for a, _ in options.cells):
            world.row(a, [b for row, b in options.cells if row == a], options.parallel, report)
    failed = sum(not detail["arrived"] for _, detail in results.values())
    worse = sum(not detail["best"] for _, detail in results.values())
    late = [cell for cell, (seconds, _) in results.items() if seconds > target]
    worst = max(seconds for seconds, _ in results.values())
    if len(results) == len(KINDS) ** 2:
        detail = {"cells": len(results), "failed": failed, "not_best": worse, "rtt_ms": options.rtt}
        result(f"{group}.worst_s", worst, detail)
    show(results, group, sys.stderr if options.json else sys.stdout)
    sites = {f"a_{a}" for a, _ in results} | {f"b_{b}" for _, b in results}
    idle = idle_faults(lab, sites, options.no_stun and world.asks_stun)
    waited = [detail for _, detail in results.values() if "turn_s" in detail]
    if waited and not any(detail["method"] == "turn" for detail in waited):
        idle.append("the TURN server")
    for what in idle:
        say(f"invalid test, this had no effect on any cell: {what}")
    if idle or (options.must and failed) or (options.must == "path" and worse):
        sys.exit(1)
    sys.exit(NOT_BEST if options.must == "best" and (worse or late) else 0)


if __name__ == "__main__":
    main()
