"""Builds the example chain without video, and tests three of its nodes on loopback, for `library.py --build`."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).with_name("lab")))

from network import LocalHost, until  # noqa: E402
from nodes import NodeProcess  # noqa: E402
from ports import free_port  # noqa: E402

ROOT = Path(__file__).resolve().parent.parent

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


def build(copy: Path) -> Path:
    """Builds the copy without optimisation, and returns its program. Later runs reuse the dependencies."""
    # Without the Clippy of `.ci/run`: the copy lacks the workspace's exceptions for the SDK's macros.
    script = '. "$NSN/scripts/lib.sh"; nsn_env; unset SKIP_EXAMPLE_RUNTIME_WASM_BUILD RUSTC_WORKSPACE_WRAPPER'
    script += "; export CARGO_TARGET_DIR=$NSN_CACHE/library"
    script += '; cargo build --locked -p example-node >&2; echo "$CARGO_TARGET_DIR/debug/example-node"'
    environment = os.environ | {"NSN": str(ROOT), "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_INCREMENTAL": "0"}
    printed = subprocess.check_output(["bash", "-ec", script], cwd=copy, env=environment, text=True)
    return Path(printed.splitlines()[-1])


class Node(NodeProcess):
    def __init__(self, program: Path, host: LocalHost, options: str) -> None:
        options += " --chain ../chain.json --rpc-methods unsafe"
        options += " --listen-addr /ip4/127.0.0.1/tcp/0 --overlay-listen-addr /ip4/127.0.0.1/udp/0/quic-v1"
        super().__init__(host, options, SETTINGS, str(program), rpc_port=free_port(), metrics_port=free_port())

        listening = until("a node to listen", lambda: self.rpc("p2p_v1_status")["listen_addrs"], 180)
        self.peer_id: str = self.rpc("p2p_v1_status")["peer_id"]
        self.address = f"{listening[0]}/p2p/{self.peer_id}"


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
    with ExitStack() as cleanup:
        first = Node(program, LocalHost(folder / "first", cleanup), "--alice --force-authoring")
        second = Node(program, LocalHost(folder / "second", cleanup), f"--overlay-bootnodes {first.address}")

        until("a sent message", lambda: "result" in second.answer("p2p_v1_publish", "tasks", f"0x{b'greet/ask'.hex()}"))
        answers = {"prefix": f"0x{b'greet/answer'.hex()}"}
        until("the greeter's answer", lambda: second.rpc("p2p_v1_messages", "tasks", answers)["messages"])
        until("its provider", lambda: first.peer_id in str(second.rpc("p2p_v1_findProviders", "example/greeter")))

        third = Node(program, LocalHost(folder / "third", cleanup), f"--node-key {SECRET}")
        until(
            "the graylisting", lambda: first.rpc("p2p_v1_reputation", third.peer_id)["finalized"]["peer"]["graylisted"]
        )
        until("the refusal", lambda: "refused by this node" in str(first.answer("p2p_v1_connect", third.address)))
