"""The rules of nftables that make the NATs and the faults. README.md has the behaviour of each kind.

The NATs drop unsolicited packets silently, since a reset would end the other side's hole punching.
"""

# Public ports of a NAT that changes them. No program listens there, so the public port cannot be guessed.
MAPPED_PORTS = "20000-29999"

# A map of a full cone. A mapping without outgoing traffic lasts the minimum of RFC 4787, REQ-5.
CONE_MAP = "{ type inet_service : ipv4_addr; flags dynamic,timeout; timeout 2m; size 65535; }"

# A full cone keeps the port, since it has only one host. So its map can be updated before the translation.
OUTWARD = {
    "full_cone": """meta l4proto udp update @cone_udp { udp sport : ip saddr }
        meta l4proto tcp update @cone_tcp { tcp sport : ip saddr }""",
    "udp_blocked": "meta l4proto udp counter name blocked_udp drop",
}
FROM_ANYWHERE = {
    "full_cone": """iifname wan meta l4proto udp counter name asked_nobody dnat ip to udp dport map @cone_udp
        iifname wan meta l4proto tcp dnat ip to tcp dport map @cone_tcp""",
    "cloud": "iifname wan meta nfproto ipv4 dnat ip to {host}",
}
MASQUERADE = {"full_cone": "masquerade", "cloud": "masquerade", "symmetric": "masquerade fully-random"}
# The provider's NAT maps no ports.
TO_ROUTER = {"ds_lite": "meta nfproto ipv4 udp dport { 1900, 5351 } drop"}


def nat(kind: str, host: str) -> str:
    """The rules of a NAT with the interfaces `wan` and `lan`. `host` is the address behind it."""
    masquerade = MASQUERADE.get(kind, f"masquerade to :{MAPPED_PORTS}")
    return f"""table inet lab {{
        counter translated {{ }}; counter asked_nobody {{ }}; counter blocked_udp {{ }}
        counter unsolicited_udp {{ }}; counter unsolicited_tcp {{ }}
        map cone_udp {CONE_MAP}
        map cone_tcp {CONE_MAP}
        chain miniupnpd {{ }}; chain prerouting_miniupnpd {{ }}; chain postrouting_miniupnpd {{ }}

        chain from_inside {{
            {OUTWARD.get(kind, "")}
            accept
        }}
        chain from_internet {{
            meta l4proto udp counter name unsolicited_udp drop
            meta l4proto tcp counter name unsolicited_tcp drop
            drop
        }}
        chain forward {{
            type filter hook forward priority filter; policy drop;
            iifname lan oifname wan goto from_inside
            ct state established,related accept
            ct status dnat accept
            jump miniupnpd
            iifname wan goto from_internet
        }}
        chain input {{
            type filter hook input priority filter; policy accept;
            ct state established,related accept
            meta l4proto icmpv6 accept
            {TO_ROUTER.get(kind, "")}
            iifname wan goto from_internet
        }}
        chain prerouting {{
            type nat hook prerouting priority dstnat; policy accept;
            jump prerouting_miniupnpd
            {FROM_ANYWHERE.get(kind, "").format(host=host)}
        }}
        chain postrouting {{
            type nat hook postrouting priority srcnat; policy accept;
            meta nfproto ipv6 accept
            oifname wan jump postrouting_miniupnpd
            oifname wan meta l4proto {{ tcp, udp }} counter name translated {masquerade}
            oifname wan masquerade
        }}
    }}"""


# The internet's router drops and counts all packets to itself, and to addresses that are no longer in use.
BLACK_HOLE = """table inet lab { counter black_hole { }; chain input {
    type filter hook input priority filter; policy drop;
    iifname lo accept; meta l4proto icmpv6 accept; counter name black_hole
}; }"""

# Drops Binding requests (RFC 8489, type 1). TURN on the same ports keeps working.
SILENT_STUN = """table inet silent_stun { counter silenced { }; chain input {
    type filter hook input priority filter;
    udp dport { 3478, 3479 } @th,64,16 0x0001 counter name silenced drop
}; }"""

# Of QUIC it passes only the handshakes, whose packets have a long header (RFC 9000, 17.2).
QUIC_FILTER = """table inet quic_filter {{ counter dropped {{ }}; chain forward {{
    type filter hook forward priority filter - 1;
    udp dport {{ 53, 3478, 3479 }} accept; udp sport {{ 53, 3478, 3479 }} accept
    {direction} meta l4proto udp @th,64,1 0 counter name dropped drop
}}; }}"""

OUTAGE = """table bridge outage_{port} {{ chain forward {{
    type filter hook forward priority filter; iifname {port} drop; oifname {port} drop
}}; }}"""

NAT64 = "table ip nat64 { chain out { type nat hook postrouting priority srcnat; iifname nat64 masquerade; }; }"
