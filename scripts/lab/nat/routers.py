"""Cases with UPnP routers as they are sold."""

from network import Lab, until

from nat.upnp_router import Faults, UpnpRouter
from nat.world import SETTLE_LIMIT, Scene

# The shortest lease. The node renews a mapping after half of it.
SHORT_LEASE = 'overlay.nat.mapping.lease = "2m"\n'
# Seconds until the node must have renewed its mappings.
RENEWED = 100
# External ports of the overlay, twice, and of the shard service.
PORTS = [9000, 9000, 9003]

FAULTS = {
    "error_402": Faults(is_permanent_only=True),
    "error_718": Faults(refuses_renewal=True),
    "empty_address": Faults(hides_address=True),
    "slow_search": Faults(search_delay=1.0),
}


def keeps_ports(faults: Faults, lab: Lab) -> str:
    """The node is reached at its usual ports, also after a renewal, and leaves no mapping behind."""
    scene = Scene(lab)
    site = scene.site("port_restricted")
    router = UpnpRouter(site, faults)
    node = scene.start(site, "--super-node", SHORT_LEASE)
    until("the usual shard port", lambda: node.proven() == f"{site.address}:9003", SETTLE_LIMIT)
    until("the usual overlay port", lambda: f"/ip4/{site.address}/udp/9000/" in node.advertised(), SETTLE_LIMIT)

    until("the renewal", lambda: len(router.granted) >= 2 * len(PORTS), RENEWED)
    assert set(router.granted) == set(PORTS) and not router.expired, f"the ports were {router.granted}"
    scene.dc.get(node.publish_new(), node.source_at(f"{site.address}:9003"))
    assert node.finding("port_mapping")["verdict"] == "ok", node.finding("port_mapping")

    node.stop()
    assert not router.mappings, f"{router.mappings} stayed after the stop"
    return f"{len(router.granted)} mappings granted, none left"
