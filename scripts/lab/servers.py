"""Nodes and nginx on the lab's hosts."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from network import MIB, Host, Lab, Line, until
from nodes import NodeProcess

HTTP_PORT = 9080
HTTPS_PORT = 443
NGINX_PORT = 8080
# The ends of the overlay's addresses.
QUIC = "udp/9000/quic-v1"
TCP = "tcp/9000"


@dataclass(frozen=True)
class Link:
    """The address of a film, and the host of its viewers."""

    host: Host
    port: int
    path: str
    server: str = "127.0.0.1"

    @property
    def url(self) -> str:
        return f"http://{self.server}:{self.port}{self.path}"


def load_tool(name: str) -> str:
    """The path of a program that was built with nsn-line."""
    return str(Path(os.environ["NSN_LINE"]).with_name(name))


def make_film(lab: Lab, mib: int) -> Path:
    """A file in which no two shards are the same."""
    film = lab.folder / f"{os.urandom(4).hex()}.bin"
    with film.open("wb") as file:
        for shard in range(mib):
            file.seek(shard * MIB)
            file.write(os.urandom(16))
        file.truncate(mib * MIB)
    return film


class Node(NodeProcess):
    """A node with default settings unless said. It joins the chain and the overlay of `join`."""

    def __init__(
        self,
        host: Host,
        options: str,
        join: "Node | None" = None,
        settings: str = "",
        program: str = "",
        transport: str = QUIC,
        wrapper: Sequence[str] = (),
    ) -> None:
        self.host = host
        overlay = f"/ip4/{host.address}/{transport}"
        chain = f"/ip4/{host.address}/tcp/30333"
        options += f" --listen-addr {chain} --overlay-listen-addr {overlay} --shard-listen-addr {host.address}:9003"
        options += "" if "--chain" in options else " --chain dev"
        options += join.bootnodes if join else ""
        super().__init__(host, options, settings, program, wrapper)

        self.shards: str = until("the shard service", lambda: self.rpc("relay_v1_status")["listen_addrs"])[0]
        peer = self.shards.split("/")[-1]
        self.bootnodes: str = f" --bootnodes {chain}/p2p/{peer} --overlay-bootnodes {overlay}/p2p/{peer}"

    def link(self, content: str) -> Link:
        return Link(self.host, HTTP_PORT, f"/v1/content/{content}")

    def wait_for_overlay(self, peers: int = 1) -> None:
        until("the overlay", lambda: self.metric("nsn_p2p_connected_peers") >= peers)


class Pair:
    """A super-node behind a line, and a relay that finds it through the directory."""

    def __init__(self, lab: Lab, line: Line, relay_options: str = "", source_settings: str = "") -> None:
        self.source = Node(lab.host(line), "--super-node", settings=source_settings)
        self.relay = Node(lab.host(), f"--relay {relay_options}", self.source)
        self.relay.wait_for_overlay()

    def link(self, film: Path) -> Link:
        """Publishes a film, which is cold at the relay."""
        return self.relay.link(self.source.publish(film))


def start_nginx(host: Host, server: str, http: str = "") -> None:
    """Starts nginx with these directives in the blocks of the same names."""
    temporary = "".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    # Without `multi_accept`, a busy nginx leaves new players waiting before its core is the limit.
    (host.folder / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events { worker_connections 20000; multi_accept on; }"
        f"http {{ {temporary} access_log off; sendfile on; {http} server {{ listen {NGINX_PORT}; {server} }} }}"
    )
    host.start("nginx", "nginx", "-e", "stderr", "-p", str(host.folder), "-c", "nginx.conf")
    until("nginx", (host.folder / "nginx.pid").exists)


class NginxPair:
    """nginx as an origin behind a line, and as a cache with kept connections. `slice_mib=0` fetches whole files."""

    def __init__(self, lab: Lab, line: Line, tcp: str, slice_mib: int = 1) -> None:
        self.name = f"nginx_{tcp}_slice{slice_mib}m" if slice_mib else f"nginx_{tcp}_whole"
        origin = lab.host(line, tcp)
        start_nginx(origin, f"root {lab.folder};")

        sliced = f"slice {slice_mib}m; proxy_cache_key $uri$slice_range; proxy_set_header Range $slice_range;"
        # Passes a seek on to the origin, instead of waiting for all bytes before it.
        whole = "proxy_cache_max_range_offset 1m;"
        self.cache = lab.host()
        start_nginx(
            self.cache,
            f"location / {{ {sliced if slice_mib else whole} proxy_cache films; proxy_cache_valid 200 206 1h;"
            "proxy_set_header Connection ''; proxy_http_version 1.1; proxy_pass http://origin; }",
            "proxy_cache_path cache keys_zone=films:10m;"
            f"upstream origin {{ server {origin.address}:{NGINX_PORT}; keepalive 512; }}",
        )

    def link(self, film: Path) -> Link:
        return Link(self.cache, NGINX_PORT, f"/{film.name}")


def nginx_pairs(lab: Lab, line: Line) -> list[NginxPair]:
    """nginx with CUBIC and with BBR, each on a line of its own."""
    return [NginxPair(lab, line, tcp) for tcp in ("cubic", "bbr")]
