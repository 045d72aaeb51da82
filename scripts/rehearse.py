#!/usr/bin/env python3
"""Rehearses an upgrade of the runtime. Called by `scripts/runtime.sh --rehearse`.

  scripts/rehearse.py NODE WASM STATE

Starts the program NODE on a new chain that begins with the state in STATE (the output of `nsn-node
export-state`) and the runtime WASM, built with the feature `try-runtime`. That runtime runs its
migrations, with the checks before and after them, decodes all storage and checks its invariants.
"""

import contextlib
import json
import os
import pathlib
import sys
import tempfile

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).with_name("lab")))

from network import Failed, LocalHost, until
from nodes import NodeProcess
from ports import free_port

# Keys of the state: `:code` and `:pending_code`.
CODE, PENDING_CODE = ("0x" + key.hex() for key in (b":code", b":pending_code"))
# Argument of the runtime API: `UpgradeCheckSelect::All`.
ALL_CHECKS = "0x01"
# Seconds until the node answers. It has to compile the runtime first.
START_LIMIT = 120


def main():
    node, wasm, state = sys.argv[1:]
    with open(state, encoding="utf-8") as file:
        spec = json.load(file)
    with open(wasm, "rb") as file:
        spec["genesis"]["raw"]["top"][CODE] = "0x" + file.read().hex()
    spec["genesis"]["raw"]["top"].pop(PENDING_CODE, None)
    spec["bootNodes"] = []
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as cleanup:
        host = LocalHost(pathlib.Path(folder, "node"), cleanup)
        (host.folder / "chain.json").write_text(json.dumps(spec))
        ports = {"rpc_port": free_port(), "metrics_port": free_port()}
        running = NodeProcess(host, "--chain chain.json --no-overlay --port=0", program=os.path.abspath(node), **ports)
        running.rpc_seconds = None
        try:
            until("the node to start on this state", lambda: running.rpc("system_health"), START_LIMIT)
            result = running.rpc("state_call", "TryRuntime_on_runtime_upgrade", ALL_CHECKS)
        except Failed as error:
            sys.exit(f"{running.log.read_text()}\nerror: the upgrade failed: {error}")
    # Two weights, each of a time in picoseconds and a size in bytes: used, and available in a block.
    used, _, available, _ = compact_numbers(bytes.fromhex(result[2:]))
    share = f"{100 * used / available:.1f} % of a block"
    if used > available:
        sys.exit(f"error: the migrations take {share}; the first block would be too late")
    print(f"the upgrade works on this state; the migrations take {share}")


def compact_numbers(data):
    """Decodes SCALE's compact numbers."""
    numbers = []
    while data:
        mode = data[0] & 3
        length = (1, 2, 4, (data[0] >> 2) + 5)[mode]
        number = int.from_bytes(data[:length], "little")
        numbers.append(number >> (8 if mode == 3 else 2))
        data = data[length:]
    return numbers


if __name__ == "__main__":
    main()
