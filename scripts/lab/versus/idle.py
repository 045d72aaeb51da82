"""A relay without viewers, beside a node that only follows the same chain."""

import re
import time

from network import Lab, require
from results import Result
from servers import Node
from usage import read_usage

from versus.ratios import OWN, over_lowest

SETTLE_SECONDS = 30
SECONDS = 60
TARGET = 1.3


def cost(lab: Lab) -> list[Result]:
    validator = Node(lab.host(), "--super-node --alice --force-authoring")
    relay = Node(lab.host(), "--relay", validator)
    host = lab.host()
    options = "--chain dev --base-path data --no-mdns --no-telemetry --no-overlay"
    bootnode = re.findall(r"--bootnodes \S+", validator.bootnodes)[0]
    log = host.start("node", relay.program, *f"{options} {bootnode}".split())
    relay.wait_for_overlay()
    time.sleep(SETTLE_SECONDS)

    pids = {OWN: relay.pid, "without_services": host.processes["node"].pid}
    before = {side: read_usage(pid) for side, pid in pids.items()}
    time.sleep(SECONDS)
    after = {side: read_usage(pid) for side, pid in pids.items()}
    logs = [log, relay.host.folder / log.name]
    require(all(re.search(r"finalized #[1-9]", it.read_text()) for it in logs), "a node has not followed the chain")

    cpu = {side: 1000 * (after[side].cpu_seconds - before[side].cpu_seconds) / SECONDS for side in pids}
    wakeups = {side: after[side].wakeups_since(before[side]) / SECONDS for side in pids}
    return [over_lowest("cpu", "ms a second", cpu, TARGET), over_lowest("wakeups", "rate", wakeups, TARGET)]
