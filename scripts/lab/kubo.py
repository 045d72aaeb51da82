"""Kubo, the IPFS node, on a host of the lab. It gets none of its public bootnodes and services."""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any
from urllib.request import Request

from network import until
from nodes import opener

GATEWAY_PORT = 8080
TRANSPORTS = {"quic": "udp/4001/quic-v1", "tcp": "tcp/4001"}

# The second is the recommended import, with blocks of 1 MiB like this project's shards.
PROFILES = "autoconf-off,unixfs-v1-2025"

SETTINGS = {
    "Addresses.Swarm": [f"/ip4/0.0.0.0/{it}" for it in TRANSPORTS.values()],
    "AutoTLS.Enabled": False,
    "Discovery.MDNS.Enabled": False,
    "HTTPRetrieval.Enabled": False,
    "Routing.Type": "dht",
}


def has_kubo() -> bool:
    """Whether it is installed. If not, this names it as skipped."""
    is_installed = shutil.which("ipfs") is not None
    if not is_installed:
        print("SKIPPED: Kubo, since its program ipfs is not in PATH", file=sys.stderr)
    return is_installed


class Kubo:
    """A daemon that ends with `cleanup`. `entered` moves a thread to its host, and `settings` have dotted keys."""

    def __init__(
        self,
        entered: Callable[[], AbstractContextManager[None]],
        folder: Path,
        cleanup: ExitStack,
        settings: Mapping[str, object],
    ) -> None:
        self.entered = entered
        self.command = ["env", f"IPFS_PATH={folder}", "IPFS_TELEMETRY=off", "ipfs"]
        self.run("init", "--profile", PROFILES)

        config = json.loads((folder / "config").read_text())
        for path, value in {**SETTINGS, **settings}.items():
            *tables, key = path.split(".")
            table = config
            for name in tables:
                table = table.setdefault(name, {})
            table[key] = value
        (folder / "config").write_text(json.dumps(config))
        self.peer: str = config["Identity"]["PeerID"]

        with entered(), folder.with_suffix(".log").open("w") as log:
            self.process = cleanup.enter_context(subprocess.Popen([*self.command, "daemon"], stdout=log, stderr=log))
        cleanup.callback(self.process.kill)
        until("Kubo", lambda: self.request("id"), pause=0.05)

    def run(self, *arguments: str, seconds: float = 120) -> bytes:
        with self.entered():
            return subprocess.run([*self.command, *arguments], check=True, capture_output=True, timeout=seconds).stdout

    def request(self, path: str, seconds: float = 30) -> bytes:
        request = Request(f"http://127.0.0.1:5001/api/v0/{path}", method="POST")
        with self.entered(), opener.open(request, timeout=seconds) as response:
            return bytes(response.read())

    def address(self, ip: str, transport: str) -> str:
        return f"/ip4/{ip}/{TRANSPORTS[transport]}/p2p/{self.peer}"

    def connections(self) -> list[dict[str, Any]]:
        return json.loads(self.request("swarm/peers"))["Peers"] or []

    def add(self, film: Path) -> str:
        """Stores a film, and returns its CID."""
        return self.run("add", "--quieter", str(film)).decode().strip()
