"""What the cases of `scripts/natlab.sh reach` share."""

from collections.abc import Callable
from dataclasses import dataclass

from matrix import START_LIMIT, Node, World, stop
from name_server import NameServer
from uplink import validator


@dataclass(frozen=True)
class Case:
    """`run` gets the name of the case's site, and returns what it has seen. `more_sites` are NAME=KIND."""

    kind: str
    run: Callable[["Scene", str], str]
    more_sites: tuple[str, ...] = ()


class Scene:
    """The lab with a name server, the bootnode, and the only validator on the site `dc`, which is a super-node."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.lab = world.lab
        self.dns = NameServer(self.lab, world.folder)
        self.nodes: list[Node] = []
        world.start_boot(self.nodes)
        self.dc = self.start("dc", *validator("alice"), "--super-node", *world.bootnodes())
        self.dc.join()

    def start(self, where: str, *options: str, settings: str = "") -> Node:
        """Starts a node that knows no peer but those in `options`, and waits until it answers."""
        node = Node(self.world, where, *options, settings=settings)
        self.nodes.append(node)
        node.wait("did not answer over RPC", START_LIMIT, lambda: node.rpc("p2p_v1_status"))
        return node

    def stop_site(self, where: str) -> None:
        stop([node for node in self.nodes if node.where == where])


def overlay_peers(node: Node) -> int:
    return (node.rpc("p2p_v1_status") or {}).get("connected_peers", 0)


def block_peers(node: Node) -> int:
    return (node.rpc("system_health") or {}).get("peers", 0)
