"""Builds the example chain without video, and tests three of its nodes on loopback, for `library.py --build`."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

ROOT = Path(__file__).resolve().parent.parent
TIMEOUT_SECONDS = 180

# An account, and scores with which it is graylisted.
ACCOUNT = "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty"
LOW_SCORES = {"director": 0, "validator": 0, "seeder": 0}

# The secret network key of the graylisted node, and its public key.
SECRET = "00" * 31 + "01"
PUBLIC = "4cb5abf6ad79fbf5abbccafcc269d85cd2651ed4b885b5869f241aedf0a5ba29"

SETTINGS = """
overlay.nat.mapping.enabled = "off"
overlay.nat.stun.servers = []
"""

opener = build_opener(ProxyHandler({}))


def build(copy: Path) -> Path:
    """Builds the copy without optimisation, and returns its program. Later runs reuse the dependencies."""
    script = '. "$NSN/scripts/lib.sh"; nsn_env; unset SKIP_EXAMPLE_RUNTIME_WASM_BUILD'
    script += "; export CARGO_TARGET_DIR=$NSN_CACHE/library"
    script += '; cargo build --locked -p example-node >&2; echo "$CARGO_TARGET_DIR/debug/example-node"'
    environment = os.environ | {"NSN": str(ROOT), "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_INCREMENTAL": "0"}
    printed = subprocess.check_output(["bash", "-ec", script], cwd=copy, env=environment, text=True)
    return Path(printed.splitlines()[-1])


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def until(what: str, attempt: Callable[[], Any]) -> Any:
    """Repeats an attempt until its result is true."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError):
            if result := attempt():
                print(f"ok: {what}", flush=True)
                return result
        time.sleep(0.5)
    raise SystemExit(f"error: timed out waiting until {what}")


class Node:
    """A running node. It ends with `cleanup`."""

    def __init__(self, program: Path, folder: Path, cleanup: ExitStack, options: str) -> None:
        self.port = free_port()
        options += f" --chain chain.json --nsn-config nsn.toml --base-path {self.port} --rpc-port {self.port}"
        options += " --listen-addr /ip4/127.0.0.1/tcp/0 --overlay-listen-addr /ip4/127.0.0.1/udp/0/quic-v1"
        options += " --rpc-methods unsafe --no-mdns --no-prometheus --no-telemetry --log error"
        process = cleanup.enter_context(subprocess.Popen([program, *options.split()], cwd=folder))
        cleanup.callback(process.terminate)

        status = until("a node listens", lambda: (it := self.call("p2p_v1_status")) and it["listen_addrs"] and it)
        self.peer_id: str = status["peer_id"]
        self.address = f"{status['listen_addrs'][0]}/p2p/{self.peer_id}"

    def answer(self, method: str, *params: object) -> Any:
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
        request = Request(f"http://127.0.0.1:{self.port}", body, {"Content-Type": "application/json"})
        with opener.open(request, timeout=60) as response:
            return json.load(response)

    def call(self, method: str, *params: object) -> Any:
        """The result of a method; None after an error."""
        return self.answer(method, *params).get("result")


def write_specification(program: Path, folder: Path) -> None:
    """The example's chain, with a key that is bound to a graylisted account."""
    command = [str(program), "build-spec", "--chain", "dev", "--disable-default-bootnode", "--base-path", "spec"]
    chain = json.loads(subprocess.check_output(command, cwd=folder))
    reputation = {"scores": [[ACCOUNT, LOW_SCORES]], "bindings": [[f"0x{PUBLIC}", ACCOUNT]]}
    chain["genesis"]["runtimeGenesis"]["patch"]["reputation"] = reputation
    (folder / "chain.json").write_text(json.dumps(chain))


def test(program: Path, folder: Path) -> None:
    """Two nodes exchange messages and find a provider, and refuse a third one by their chain."""
    write_specification(program, folder)
    (folder / "nsn.toml").write_text(SETTINGS)
    with ExitStack() as cleanup:
        first = Node(program, folder, cleanup, "--alice --force-authoring --unsafe-force-node-key-generation")
        second = Node(program, folder, cleanup, f"--overlay-bootnodes {first.address}")

        question = f"0x{b'greet/ask'.hex()}"
        until("a message is published", lambda: "result" in second.answer("p2p_v1_publish", "tasks", question))
        answers = {"prefix": f"0x{b'greet/answer'.hex()}"}
        until("the other node's greeter answers", lambda: second.call("p2p_v1_messages", "tasks", answers)["messages"])

        def providers() -> list[str]:
            return [it["peer_id"] for it in second.call("p2p_v1_findProviders", "example/greeter") or []]

        until("its provider is found", lambda: first.peer_id in providers())

        third = Node(program, folder, cleanup, f"--node-key {SECRET}")
        reputation = first.call("p2p_v1_reputation", third.peer_id)
        until("the chain graylists a peer", lambda: reputation["finalized"]["peer"]["graylisted"])
        until("it is refused", lambda: "refused by this node" in str(first.answer("p2p_v1_connect", third.address)))
