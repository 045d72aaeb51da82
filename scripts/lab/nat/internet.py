"""An internet that is one bridge, with sites behind NATs. Its addresses are public, as miniupnpd and libp2p require.

11.0.0.1        its router, which answers and forwards nothing; 11.250.0.0/16 is a black hole
11.200.0.1      the site `boot`, with STUN and TURN; also 11.201.0.1, for RFC 5780
11.N.0.1        site N, then 11.N.0.2 and so on. Each has its own /16, since nodes count networks by that
192.168.N.0/24  behind its NAT: .1 is the NAT, .2 the host; 100.64.N.0/24 between two NATs
2a00:N::/48     its IPv6, if its kind has any; the host is 2a00:N::2
"""

import json
import os
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from network import IFF_TAP_NO_PI, Host, Lab, Line, until

from nat import rules

BOOT = "11.200.0.1"
BOOT_SECOND = "11.201.0.1"
BOOT_IPV6 = "2a00:200::2"
BLACK_HOLE = "11.250.0.1"
STUN_PORT = 3478
# Not secret: they are only valid in the lab.
TURN_USER = "lab"
TURN_PASSWORD = "natlab"

# Rate of each line in Mbit/s, as at a server.
LINE_MBIT = 1000

WITHOUT_NAT = ("open", "dual_stack", "ipv6")

MINIUPNPD = """ext_ifname=wan\nlistening_ip=lan\nhttp_port=5000\nenable_natpmp=yes\nenable_upnp=yes\nsecure_mode=yes
min_lifetime=10\nmax_lifetime=86400\nsystem_uptime=yes\nupnp_table_name=lab\nupnp_nat_table_name=lab
uuid=6e736e00-0000-4000-8000-{number:012}\nipv6_disable={lacks_ipv6}
allow 1024-65535 192.168.{number}.0/24 1024-65535\ndeny 0-65535 0.0.0.0/0 0-65535
"""

TAYGA = """tun-device nat64\nprefix 64:ff9b::/96\nipv4-addr 192.168.255.1\nipv6-addr 2a00:{number}::64
dynamic-pool 192.168.255.0/24
"""


class Device(Host):
    """A host or a router. It has no IPv6 until `enable_ipv6`."""

    def __init__(self, lab: Lab, number: int, name: str, is_router: bool = False) -> None:
        super().__init__(lab, number, name)
        self.is_router = is_router
        for interfaces in ("all", "default"):
            self.sysctl(f"ipv6/conf/{interfaces}/disable_ipv6", 1)
        self.sysctl("ipv4/ip_forward", int(is_router))
        # Frames on a bridge must not pass the rules for IP.
        self.sysctl("bridge/bridge-nf-call-iptables", 0)

    def enable_ipv6(self) -> None:
        """Its addresses can then be used at once."""
        self.sysctl("ipv6/conf/*/accept_dad", 0)
        self.sysctl("ipv6/conf/*/disable_ipv6", 0)
        self.sysctl("ipv6/conf/all/forwarding", int(self.is_router))

    def join(self, router: "Device", network: str, interface: str = "eth0") -> None:
        """Connects it to a router by a network such as 192.168.1."""
        self.ip(f"link add {interface} type veth peer name lan netns {router.namespace_path}")
        router.ip("link set lan up", f"address add {network}.1/24 dev lan")
        self.ip(f"link set {interface} up", f"address add {network}.2/24 dev {interface}")
        self.ip(f"route add default via {network}.1")

    def counted(self, name: str) -> int:
        """The packets of a counter of its rules."""
        listed = json.loads(self.run("nft", "-j", "list", "counters"))["nftables"]
        return sum(it["counter"]["packets"] for it in listed if it.get("counter", {}).get("name") == name)

    def udp(self, address: str = "0.0.0.0", port: int = 0) -> socket.socket:
        """A socket that stays on this device, whichever thread uses it."""
        with self.entered():
            made = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        made.bind((address, port))
        return self.cleanup.enter_context(made)

    def tcp(self) -> socket.socket:
        with self.entered():
            return self.cleanup.enter_context(socket.socket())

    def wait_for_port(self, kind: str, condition: str) -> None:
        until(f"a server at {condition}", lambda: self.run("ss", "-Hln", f"--{kind}", condition), 10, 0.05)


class Site(Device):
    """A host with its NAT. `address` is the public one, and `edge` the device that has it."""

    def __init__(self, internet: "Internet", number: int, name: str, kind: str) -> None:
        super().__init__(internet.lab, number, name)
        self.internet = internet
        self.number = number
        self.kind = kind
        self.port = f"port{number}"
        self.ipv6 = f"2a00:{number}::2"
        self.home_router = f"192.168.{number}.1"
        self.inside = self.address if kind in WITHOUT_NAT else f"192.168.{number}.2"
        self.edge: Device = self if kind in WITHOUT_NAT else Device(internet.lab, number, f"{name}.nat", True)
        self.interface = "eth0" if kind in WITHOUT_NAT else "wan"

        self.join_internet()
        if kind == "double":
            home = Device(internet.lab, number, f"{name}.home", True)
            home.join(self.edge, f"100.64.{number}", "wan")
            home.run("nft", rules.nat("port_restricted", self.inside))
            self.join(home, f"192.168.{number}")
        elif kind not in WITHOUT_NAT:
            self.join(self.edge, f"192.168.{number}")
        if kind not in WITHOUT_NAT:
            self.edge.run("nft", rules.nat(kind, self.inside))
        if kind in ("dual_stack", "ipv6", "ds_lite"):
            self.add_ipv6()
        if kind == "ipv6":
            self.ip("-4 address flush dev eth0")
        if kind in ("upnp", "ds_lite"):
            self.start_port_mapping()
            self.cleanup.callback(self.kill_port_mapping)

    def join_internet(self) -> None:
        bridge = self.internet.router
        if self.internet.rtt_ms:
            # A packet between two sites passes two lines. They carry frames, so ARP is delayed too.
            devices = [self.edge.open_tun(self.interface, IFF_TAP_NO_PI), bridge.open_tun(self.port, IFF_TAP_NO_PI)]
            self.edge.attach(devices[0], devices[1], Line(LINE_MBIT, self.internet.rtt_ms / 2))
        else:
            self.edge.ip(f"link add {self.interface} type veth peer name {self.port} netns {bridge.namespace_path}")

        bridge.ip(f"link set {self.port} txqueuelen 10000 master internet up")
        self.edge.ip(f"link set {self.interface} txqueuelen 10000 up")
        self.edge.ip(f"address add {self.address}/8 dev {self.interface}", "route add default via 11.0.0.1")

    def add_ipv6(self) -> None:
        link_local = f"fe80::1:{self.number}"
        self.edge.enable_ipv6()
        self.edge.ip(f"address add {link_local}/64 dev {self.interface}")
        self.edge.ip(f"-6 route add default via fe80::1 dev {self.interface}")
        self.internet.router.ip(f"-6 route add 2a00:{self.number}::/48 via {link_local} dev internet")
        if self.edge is not self:
            self.edge.ip(f"address add 2a00:{self.number}:0:1::1/64 dev wan")
            self.edge.ip(f"address add 2a00:{self.number}::1/64 dev lan", "address add fe80::1/64 dev lan")
            self.enable_ipv6()
            self.ip("-6 route add default via fe80::1 dev eth0")
        self.ip(f"address add {self.ipv6}/64 dev eth0")

    def start_port_mapping(self) -> None:
        """Starts miniupnpd as a daemon. With -d it would log 65,000 lines for each PCP request that it denies."""
        settings = self.edge.folder / "miniupnpd.conf"
        settings.write_text(MINIUPNPD.format(number=self.number, lacks_ipv6="no" if self.kind == "ds_lite" else "yes"))
        self.edge.start("miniupnpd", "miniupnpd", "-f", str(settings), "-P", str(settings.with_suffix(".pid")))
        self.edge.wait_for_port("tcp", "sport = 5000")

    def kill_port_mapping(self) -> None:
        file = self.edge.folder / "miniupnpd.pid"
        os.kill(int(file.read_text()), signal.SIGKILL)
        # The lab is the first process of its namespace, and so the parent of all daemons.
        with suppress(ChildProcessError):
            os.waitpid(int(file.read_text()), 0)
        file.unlink()

    def restart_router(self) -> None:
        """It loses all mappings and connections, and keeps its address."""
        self.kill_port_mapping()
        for chain in ("miniupnpd", "prerouting_miniupnpd", "postrouting_miniupnpd"):
            self.edge.run("nft", f"flush chain inet lab {chain}")
        self.forget_connections()
        self.start_port_mapping()

    def forget_connections(self) -> None:
        if self.edge is not self:
            self.edge.run("nft", "flush map inet lab cone_udp; flush map inet lab cone_tcp")
        self.edge.run("conntrack", "-F", may_fail=True)

    def rebind(self) -> None:
        """Gives it a new public address. The internet's counter `stale` gets the packets to the old one."""
        old = self.address
        network, _, last = old.rpartition(".")
        self.address = f"{network}.{int(last) + 1}"
        router = self.internet.router

        self.edge.ip(f"address delete {old}/8 dev {self.interface}")
        router.run("nft", f"add counter inet lab stale; insert rule inet lab input ip daddr {old} counter name stale")
        router.ip(f"address add {old}/32 dev internet")
        self.edge.ip(f"address add {self.address}/8 dev {self.interface}", "route replace default via 11.0.0.1")
        for site in self.internet.sites:
            site.edge.ip(f"neighbour flush to {old}")
        self.forget_connections()

    @contextmanager
    def offline(self) -> Iterator[None]:
        self.internet.router.run("nft", rules.OUTAGE.format(port=self.port))
        yield
        self.internet.router.run("nft", f"delete table bridge outage_{self.port}")

    def limit_rate(self, kbit: int) -> None:
        for device, interface in ((self.internet.router, self.port), (self.edge, self.interface)):
            device.run(*f"tc qdisc replace dev {interface} root tbf rate {kbit}kbit burst 16kb latency 100ms".split())

    def check_nat_was_used(self) -> None:
        """Nodes with IPv6 may not use theirs."""
        if self.kind not in (*WITHOUT_NAT, "ds_lite"):
            assert self.edge.counted("translated"), f"the NAT of {self.folder.name} had no effect"
        assert self.kind != "udp_blocked" or self.edge.counted("blocked_udp"), "no UDP was blocked"


class Internet:
    """The bridge and the site `boot`. Each two sites are `rtt_ms` apart."""

    def __init__(self, lab: Lab, rtt_ms: int = 0) -> None:
        self.lab = lab
        self.rtt_ms = rtt_ms
        self.router = Device(lab, 0, "internet")
        # Without a MAC address of its own, a bridge takes the lowest of its ports. A new site would then cut the IPv6
        # of the others for half a minute, until they look up their router again.
        self.router.ip("link add internet address 02:00:00:00:00:01 type bridge", "link set internet up")
        self.router.ip("address add 11.0.0.1/8 dev internet")
        # It answers ARP for the black hole, so that senders get no error.
        self.router.ip("route add local 11.250.0.0/16 dev lo")
        self.router.enable_ipv6()
        self.router.sysctl("ipv6/conf/all/forwarding", 1)
        self.router.ip("address add fe80::1/64 dev internet")
        self.router.run("nft", rules.BLACK_HOLE)

        self.boot_site = Site(self, 200, "boot", "dual_stack")
        self.boot_site.ip(f"address add {BOOT_SECOND}/8 dev eth0")
        self.sites = [self.boot_site]

    def site(self, kind: str, name: str = "") -> Site:
        number = len(self.sites)
        self.sites.append(Site(self, number, name or f"{kind}-{number}", kind))
        return self.sites[-1]

    def start_coturn(self) -> None:
        options = f"-n --listening-ip {BOOT} --listening-ip {BOOT_SECOND} --listening-port {STUN_PORT} --no-cli"
        options += f" --relay-ip {BOOT} --min-port 49152 --max-port 50151 --relay-threads 1 --no-tls --no-dtls"
        options += f" --lt-cred-mech --realm natlab --user {TURN_USER}:{TURN_PASSWORD}"
        options += " --userdb turn.db --pidfile turn.pid --log-file stdout --simple-log"
        self.boot_site.start("coturn", "turnserver", *options.split())
        self.boot_site.wait_for_port("udp", f"src {BOOT_SECOND}:{STUN_PORT + 1}")

    def start_nat64(self) -> None:
        """Adds a NAT64 for the well-known prefix (RFC 6052)."""
        site = self.site("dual_stack", "translator")
        settings = site.folder / "tayga.conf"
        settings.write_text(TAYGA.format(number=site.number))
        site.run("tayga", "--config", str(settings), "--mktun")
        site.sysctl("ipv4/ip_forward", 1)
        site.sysctl("ipv6/conf/all/forwarding", 1)
        site.ip("link set nat64 up", "route add 192.168.255.0/24 dev nat64", "-6 route add 64:ff9b::/96 dev nat64")
        self.router.ip(f"-6 route add 64:ff9b::/96 via fe80::1:{site.number} dev internet")
        site.run("nft", rules.NAT64)
        site.start("tayga", "tayga", "--config", str(settings), "--nodetach")
