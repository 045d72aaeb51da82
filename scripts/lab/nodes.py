"""How each lab starts a node and calls it."""

import json
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from http.client import HTTPException
from signal import Signals
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from network import Failed, LocalHost

RPC_PORT = 9944
METRICS_PORT = 9615
opener = build_opener(ProxyHandler({}))


def read(host: LocalHost, request: Request | str) -> str:
    with host.entered(), opener.open(request, timeout=30) as response:
        return str(response.read().decode())


class Client:
    """Calls the node of a host from that host."""

    def __init__(self, host: LocalHost, rpc_port: int = RPC_PORT, seconds: float = 30) -> None:
        self.machine = host
        self.rpc_url = f"http://127.0.0.1:{rpc_port}"
        self.rpc_seconds: float | None = seconds

    def answer(self, method: str, *params: object) -> Any:
        """The whole answer, with a result or an error."""
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
        request = Request(self.rpc_url, body, {"Content-Type": "application/json"})
        try:
            with self.machine.entered(), opener.open(request, timeout=self.rpc_seconds) as response:
                return json.load(response)
        except (OSError, HTTPException) as error:
            raise Failed(f"{self.machine.folder.name} does not answer {method}: {error!r}") from error

    def rpc(self, method: str, *params: object) -> Any:
        answer = self.answer(method, *params)
        if "error" in answer:
            raise Failed(f"{method} at {self.machine.folder.name}: {answer['error']}")
        return answer["result"]

    def best(self) -> int:
        return int(self.rpc("chain_getHeader")["number"], 16)

    def finalized(self) -> int:
        return int(self.rpc("chain_getHeader", self.rpc("chain_getFinalizedHead"))["number"], 16)


class NodeProcess(Client):
    """A node in the folder of its host, which ends with the lab. `wrapper` is a command that runs it."""

    def __init__(
        self,
        host: LocalHost,
        options: str,
        settings: str = "",
        program: str = "",
        wrapper: Sequence[str] = (),
        rpc_port: int = RPC_PORT,
        metrics_port: int = METRICS_PORT,
    ) -> None:
        super().__init__(host, rpc_port)
        self.program = program or os.environ["NSN_NODE"]
        self.wrapper = wrapper
        self.metrics_url = f"http://127.0.0.1:{metrics_port}/metrics"
        self.options = f"{options} --rpc-port {rpc_port} --prometheus-port {metrics_port} --nsn-config nsn.toml"
        self.options += " --base-path data --no-mdns --no-telemetry --unsafe-force-node-key-generation"

        (host.folder / "nsn.toml").write_text(settings)
        self.start()
        host.cleanup.callback(self.save_metrics)

    @property
    def pid(self) -> int:
        return self.machine.processes["node"].pid

    def start(self) -> None:
        self.log = self.machine.start("node", *self.wrapper, self.program, *self.options.split())

    def stop(self, how: Signals = Signals.SIGTERM) -> None:
        self.machine.processes["node"].send_signal(how)
        self.machine.processes["node"].wait(60)

    def metrics(self) -> str:
        return read(self.machine, self.metrics_url)

    def metric(self, name: str) -> float:
        """The sum of a metric over its labels."""
        return sum(map(float, re.findall(rf"^{name}\{{.*\}} (\S+)$", self.metrics(), re.MULTILINE)))

    def save_metrics(self) -> None:
        with suppress(OSError):
            (self.machine.folder / "metrics.log").write_text(self.metrics())

    def command(self, arguments: str, may_fail: bool = False, seconds: float = 300) -> str:
        return self.machine.run(self.program, *arguments.split(), seconds=seconds, may_fail=may_fail)

    def publish(self, film: os.PathLike[str]) -> str:
        """Publishes a film on this super-node, and returns its id."""
        return str(json.loads(self.command(f"content publish {film} --json --rpc-url {self.rpc_url}"))["content_id"])
