"""Cases with UPnP routers as they are sold."""

from functools import partial

from matrix import stop
from uplink import SETTLE_LIMIT, advertised, expect, finding, get, proven
from upnp_router import Faults, UpnpRouter

from .scene import Case, Scene

# The shortest lease. The node renews a mapping after half of it.
SHORT_LEASE = '[overlay.nat.mapping]\nlease = "2m"\n'
# Seconds until the node must have renewed its mappings.
RENEWED = 100
# External ports of the overlay, twice, and of the shard service.
PORTS = [9000, 9000, 9003]


def keeps_ports(scene: Scene, where: str, faults: Faults) -> str:
    """The node is reached at its usual ports, also after a renewal, and leaves no mapping behind."""
    router = UpnpRouter(scene.lab, where, faults)
    node = scene.start(where, "--super-node", *scene.world.bootnodes(), settings=SHORT_LEASE)
    address = scene.lab.sites()[where].address
    node.wait("had no proven shard address", SETTLE_LIMIT, lambda: proven(node) == f"{address}:9003")
    overlay = f"/ip4/{address}/udp/9000/quic-v1"
    node.wait("did not advertise its overlay", SETTLE_LIMIT, lambda: overlay in advertised(node))

    node.wait("did not renew its mappings", RENEWED, lambda: len(router.granted) >= 2 * len(PORTS))
    expect(set(router.granted) == set(PORTS) and not router.expired, f"the ports were {router.granted}")
    content, digest, _ = scene.world.publish(node)
    get(scene.dc, content, digest, "--from", f"/ip4/{address}/udp/9003/quic-v1/p2p/{node.peer}")
    mapping = finding(node, "port_mapping")
    expect(mapping["verdict"] == "ok", str(mapping))

    stop([node])
    expect(not router.mappings, f"{router.mappings} stayed after the stop")
    return f"{len(router.granted)} mappings granted, none left"


def case(**faults: bool | float) -> Case:
    return Case("port_restricted", partial(keeps_ports, faults=Faults(**faults)))


CASES = {
    "error_402": case(is_permanent_only=True),
    "error_718": case(refuses_renewal=True),
    "empty_address": case(hides_address=True),
    "slow_search": case(search_delay=1.0),
}
