"""The kinds of NATs, and the best path between two of them."""

from dataclasses import dataclass

INDEPENDENT = "endpoint_independent"
DEPENDENT = "address_and_port_dependent"


@dataclass(frozen=True)
class Behaviour:
    """What a NAT does with UDP, in the terms of RFC 4787."""

    mapping: str
    filtering: str
    keeps_port: bool = False


OPEN = Behaviour(INDEPENDENT, INDEPENDENT, keeps_port=True)
RESTRICTED = Behaviour(INDEPENDENT, DEPENDENT)
BLOCKED = Behaviour("blocked", "blocked")
BEHAVIOURS = {
    "open": OPEN,
    "full_cone": OPEN,
    "port_restricted": RESTRICTED,
    "symmetric": Behaviour(DEPENDENT, DEPENDENT),
    "double": RESTRICTED,
    "udp_blocked": BLOCKED,
    "upnp": RESTRICTED,
    "cloud": OPEN,
}

# The kinds of the matrix that have IPv4 alone.
IPV4_KINDS = [kind for kind in BEHAVIOURS if kind not in ("upnp", "cloud")]
# The kinds with IPv6, each with the kind that it is like by IPv4, if it has that.
IPV6_KINDS = {"ipv6": "", "dual_stack": "open", "ds_lite": "port_restricted"}
KINDS = [*IPV4_KINDS, *IPV6_KINDS]


def is_punchable(one: str, other: str) -> bool:
    """A symmetric NAT uses a new port for the peer, so its packets arrive only where no port is filtered."""
    filter_ports = all(BEHAVIOURS[kind].filtering == DEPENDENT for kind in (one, other))
    return "udp_blocked" not in (one, other) and not ("symmetric" in (one, other) and filter_ports)


def needs_relay(one: str, other: str) -> bool:
    """Whether neither a direct nor a punched connection is possible."""
    if one in IPV6_KINDS and other in IPV6_KINDS:
        return False
    by_ipv4 = [IPV6_KINDS.get(kind, kind) for kind in (one, other)]
    if not all(by_ipv4):
        return True
    # These kinds accept connections from any address, over TCP if the other side has no UDP.
    return not ({"open", "full_cone"} & set(by_ipv4) or is_punchable(*by_ipv4))
