"""A chain with its bootnode on the lab's internet, and the nodes that join it."""

import json
import os
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from network import MIB, Lab, until
from nodes import METRICS_PORT, RPC_PORT, NodeProcess

from nat.internet import BOOT, BOOT_IPV6, STUN_PORT, TURN_PASSWORD, TURN_USER, Internet, Site

# Seconds until a node must have joined the overlay, and the directory list a new film.
JOIN_LIMIT = 30
# Seconds until the first proof of an address after a start, when all nodes share the cores.
SETTLE_LIMIT = 60
# Seconds between two questions to a node whose times are measured.
POLL = 0.05


def validator(name: str) -> str:
    return f"--{name} --validator --force-authoring"


def run_program(*arguments: str, given: str | None = None) -> str:
    command = [os.environ["NSN_NODE"], *arguments]
    return subprocess.run(command, input=given, capture_output=True, check=True, text=True).stdout


def new_peer() -> str:
    """A PeerId that no node has."""
    return run_program("key", "inspect-node-key", given=os.urandom(32).hex()).strip()


@cache
def specification(preset: str) -> str:
    """A chain of the type Live, on which a private address does not count as reachable."""
    chain = json.loads(run_program("export-chain-spec", "--chain", preset, "--raw"))
    return json.dumps(chain | {"name": "NSN natlab", "id": "nsn_natlab", "chainType": "Live", "bootNodes": []})


@dataclass(frozen=True)
class Film:
    id: str
    data: bytes


class Node(NodeProcess):
    """A node with the default addresses, which has answered. `offset` moves its ports."""

    def __init__(
        self,
        world: "World",
        site: Site,
        options: str = "",
        settings: str = "",
        wrapper: Sequence[str] = (),
        offset: int = 0,
    ) -> None:
        self.world = world
        self.site = site
        self.name = site.folder.name
        options += f" --chain {world.chain} --port {30333 + offset} --log {os.environ.get('NATLAB_LOG', 'nsn=debug')}"
        ports = {"rpc_port": RPC_PORT + offset, "metrics_port": METRICS_PORT + offset}
        super().__init__(site, options, world.settings + settings, "", wrapper, **ports)

        self.peer: str = until(f"{self.name} to answer", lambda: self.rpc("p2p_v1_status"), pause=POLL)["peer_id"]
        self.own_source = f"--from /ip4/127.0.0.1/udp/{9003 + offset}/quic-v1/p2p/{self.peer}"

    def start(self) -> None:
        self.started = time.monotonic()
        super().start()

    def age(self) -> float:
        """Seconds since the start of its process."""
        return time.monotonic() - self.started

    def overlay_peers(self) -> int:
        return int(self.rpc("p2p_v1_status")["connected_peers"])

    def join(self) -> "Node":
        until(f"an overlay peer of {self.name}", self.overlay_peers, JOIN_LIMIT, POLL)
        return self

    def nat_status(self) -> Any:
        return self.rpc("p2p_v1_natStatus")

    def path_to(self, other: "Node") -> str:
        """How it is connected to another node: direct, punched, turn, relayed or none."""
        return next((it["method"] for it in self.nat_status()["connections"] if it["peer_id"] == other.peer), "none")

    def advertised(self) -> str:
        """The addresses of its overlay and of its shard service, as one text."""
        status = self.rpc("p2p_v1_status")
        return " ".join(status["external_addrs"] + status["shard_addrs"])

    def proven(self, family: str = "ipv4", service: str = "shards") -> str:
        """The proven address of a service; empty without one."""
        address = (self.nat_status()[family] or {}).get(service) or {}
        if address and address["known_from"] != "listener":
            assert address["proven"] or not address["advertised"], f"advertised without a proof: {address}"
        return address["address"] if address.get("proven") else ""

    def wait_for_proof(self, family: str = "ipv4", service: str = "shards") -> str:
        return until(f"a proof of {service} at {self.name}", lambda: self.proven(family, service), SETTLE_LIMIT)

    def source_at(self, address: str) -> str:
        """The option with which a viewer fetches from its shard service at an IPv4 address with a port."""
        return f"--from /ip4/{address.replace(':', '/udp/')}/quic-v1/p2p/{self.peer}"

    def finding(self, check: str) -> dict[str, Any]:
        """What `doctor` says about a check; empty if nothing."""
        report = json.loads(self.command("doctor --json", may_fail=True, seconds=30))
        return next((it for it in report["findings"] if it["check"] == check), {})

    def has_logged(self, text: str) -> bool:
        return text in self.log.read_text(errors="replace")

    def publish_new(self, length: int = MIB) -> Film:
        """Publishes random bytes, and waits until the directory lists them."""
        file = self.site.folder / "new.bin"
        file.write_bytes(os.urandom(length))
        film = Film(self.publish(file), file.read_bytes())

        def is_listed() -> bool:
            return self.peer in str(self.world.boot.rpc("content_v1_findProviders", film.id, 20))

        until("the directory to list the film", is_listed, JOIN_LIMIT, POLL)
        return film

    def get(self, film: Film, options: str = "", seconds: float = 120) -> str:
        """Fetches a film on its host, and returns the address from which it came."""
        file = self.site.folder / f"{os.urandom(4).hex()}.bin"
        fetched = json.loads(self.command(f"content get {film.id} {options} -o {file} --json", seconds=seconds))
        assert file.read_bytes() == film.data, "the bytes differ from those published"
        return str(fetched["from"])


class World(Internet):
    """An internet with a bootnode. Nodes use these STUN servers, by default none, and coturn if it `has_turn`."""

    def __init__(
        self, lab: Lab, rtt_ms: int = 0, stun: Sequence[str] = (), has_turn: bool = False, preset: str = "dev"
    ) -> None:
        super().__init__(lab, rtt_ms)
        self.chain = lab.folder / "chain.json"
        self.chain.write_text(specification(preset))
        self.settings = f"overlay.nat.stun.servers = {[f'{address}:{STUN_PORT}' for address in stun]}\n"
        if has_turn:
            secret = lab.folder / "turn-secret"
            secret.write_text(f"{TURN_USER}\n{TURN_PASSWORD}\n")
            servers = [f"turn:{BOOT}:{STUN_PORT}?transport={way}" for way in ("udp", "tcp")]
            self.settings += f"overlay.nat.turn = {{ servers = {servers}, credentials = '{secret}' }}\n"
        if stun or has_turn:
            self.start_coturn()

    def start_bootnode(self) -> "World":
        self.boot = Node(self, self.boot_site)
        self.bootnodes = ""
        for host in (f"/ip4/{BOOT}", f"/ip6/{BOOT_IPV6}"):
            # In the block network, nodes that are no validators listen for WebSockets.
            self.bootnodes += f" --bootnodes {host}/tcp/30333/ws/p2p/{self.boot.peer}"
            for port in ("udp/9000/quic-v1", "tcp/9000"):
                self.bootnodes += f" --overlay-bootnodes {host}/{port}/p2p/{self.boot.peer}"
        return self

    def start(self, site: Site, options: str = "", settings: str = "", wrapper: Sequence[str] = ()) -> Node:
        """Starts a node that knows the bootnode, and waits for its first peer."""
        return Node(self, site, options + self.bootnodes, settings, wrapper).join()


class Scene(World):
    """A world whose only validator, `dc`, is also a super-node and a relay."""

    def __init__(self, lab: Lab, has_ipv6: bool = True) -> None:
        super().__init__(lab)
        if not has_ipv6:
            self.boot_site.ip("-6 address flush to 2000::/3")
        self.start_bootnode()
        site = self.site("dual_stack" if has_ipv6 else "open", "dc")
        self.dc = self.start(site, f"{validator('alice')} --super-node --relay --region dc")

    def start_relay(self, site: Site, settings: str = "") -> Node:
        """Starts a relay that is bound to an account, in the region `home`."""
        node = self.start(site, "--relay --region home", settings)
        (site.folder / "account").write_text("//Bob")
        until("a block at the relay", node.best, JOIN_LIMIT)
        node.command("peer bind --key-file account")
        until("the relay to be listed", lambda: node.rpc("relay_v1_status")["region"]["listed"], SETTLE_LIMIT)
        return node

    def view(self, film: Film) -> str:
        """A viewer at `dc` finds that relay by its region, and fetches a film. Returns the address that it used."""
        until("dc to find the relay", lambda: self.dc.rpc("relay_v1_find", "home"), JOIN_LIMIT)
        return self.dc.get(film, "--region home")
