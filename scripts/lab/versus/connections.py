"""The cost of idle connections of stock libp2p peers, at this node and at Kubo."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from kubo import Kubo, has_kubo
from network import Host, Lab, require, until
from results import Result
from servers import Node, load_tool
from usage import KIB, read_usage

from versus.ratios import OWN, over_lowest

PEERS = 500

# Seconds for which a program settles after its start, is measured without peers, and holds all connections.
SETTLE_SECONDS = 15
EMPTY_SECONDS = 10
HOLD_SECONDS = 30

# Both programs would close most of these connections.
NODE_SETTINGS = f"""
overlay.peers = {{ max_connections = {2 * PEERS}, idle_timeout = '1h' }}
overlay.admission.source_rate = 100
"""
KUBO_SETTINGS = {"Swarm.ConnMgr.Type": "none"}

NODE_ADDRESSES = {"quic": "/ip4/127.0.0.1/udp/9100/quic-v1", "tcp": "/ip4/127.0.0.1/tcp/9100"}


@dataclass(frozen=True)
class Cost:
    """What one connection takes. The CPU time includes its handshake."""

    kib: float
    cpu_ms: float


def measure(host: Host, pid: int, address: str, version: str, connected: Callable[[], float]) -> Cost:
    settled = read_usage(pid)
    time.sleep(EMPTY_SECONDS)
    empty = read_usage(pid)
    empty_cores = (empty.cpu_seconds - settled.cpu_seconds) / EMPTY_SECONDS

    began = time.monotonic()
    log = host.start("peers", load_tool("nsn-idle-peers"), address, str(PEERS), version)
    until("the peers", log.read_text)
    time.sleep(HOLD_SECONDS)
    full = read_usage(pid)
    cpu_seconds = full.cpu_seconds - empty.cpu_seconds - empty_cores * (time.monotonic() - began)

    require(connected() == PEERS, f"{address} has {connected()} of {PEERS} connections: {log.read_text()}")
    for process in host.processes.values():
        process.kill()
    return Cost((full.memory - empty.memory) / KIB / PEERS, 1000 * cpu_seconds / PEERS)


def cost(transport: str, lab: Lab) -> list[Result]:
    if not has_kubo():
        return []

    node = Node(lab.host(), f"--relay --overlay-listen-addr {NODE_ADDRESSES[transport]}", settings=NODE_SETTINGS)
    host = lab.host()
    kubo = Kubo(host.entered, host.folder / "kubo", lab.cleanup, KUBO_SETTINGS)
    time.sleep(SETTLE_SECONDS)

    version = f"/nsn/{node.rpc('chain_getBlockHash', 0)[2:10]}"
    address = NODE_ADDRESSES[transport]
    own = measure(node.host, node.pid, address, version, lambda: node.metric("nsn_p2p_connected_peers"))
    address = kubo.address("127.0.0.1", transport)
    other = measure(host, kubo.process.pid, address, "ipfs/0.1.0", lambda: len(kubo.connections()))
    return [
        over_lowest("memory", "KiB", {OWN: own.kib, "kubo": other.kib}),
        over_lowest("cpu", "ms", {OWN: own.cpu_ms, "kubo": other.cpu_ms}),
    ]
