"""An operator's laptop, which runs the commands of the manual."""

import os
import re
import shutil
import signal
from collections.abc import Callable
from contextlib import suppress

from network import Host, Lab, require
from programs import REPOSITORY
from transcripts import Example, transcripts

# Stands in for ssh: runs a command in the network and the folder of a host, after its file `profile`.
# In a session of its own, its node gets a fair share of the processors, even for its threads of low priority.
SSH = """#!/bin/sh
cd "$(dirname "$0")/../${1#*@}" && shift && . ./profile && exec setsid --wait nsenter --net=namespace sh -c "$*"
"""


def steps_of(page: str) -> list[list[Example]]:
    """The `console` blocks on a page of the manual."""
    return transcripts((REPOSITORY / "docs" / page).read_text())


def script_of(step: list[Example]) -> str:
    return "\n".join(example.command for example in step)


def follow(step: list[Example], run: Callable[[str], str]) -> str:
    """Runs commands of the manual, which must print what it shows. Returns the output of the last one."""
    for example in step:
        printed = run(example.command)
        with_manual_addresses = re.sub(r"\b11\.(\d)\.0\.1\b", r"203.0.113.\1", printed)
        require(example.matches(with_manual_addresses), example.describe_mismatch(printed))
    return printed


def node_process(host: Host) -> int:
    return int((host.folder / "nsn/node.pid").read_text())


def kill_node(host: Host) -> None:
    with suppress(OSError):
        os.kill(node_process(host), signal.SIGKILL)
    with suppress(OSError):
        shutil.copy(host.folder / "nsn/node.log", host.folder)


class Laptop:
    """A shell that reaches the servers by `ssh`. The manual's 203.0.113.N is the lab's host N."""

    def __init__(self, lab: Lab, host: Host) -> None:
        self.lab = lab
        self.host = host
        self.programs = lab.folder / "bin"
        self.programs.mkdir()
        (self.programs / "nsn-node").symlink_to(os.environ["NSN_NODE"])
        (self.programs / "ssh").write_text(SSH)
        (self.programs / "ssh").chmod(0o755)
        shutil.copy(REPOSITORY / "scripts/media/sample.mp4", self.host.folder / "film.mp4")

    def add_server(self, server: Host, settings: str, name: str = "") -> None:
        """Lets `ssh` reach a host by its name or else its address. `settings` say how its node gets a certificate."""
        (self.lab.folder / (name or server.address)).symlink_to(server.folder)
        (server.folder / "namespace").symlink_to(server.namespace_path)
        (server.folder / "profile").touch()
        (server.folder / "nsn").mkdir()
        (server.folder / "nsn/nsn.toml").write_text(settings)
        self.lab.cleanup.callback(kill_node, server)

    def run(self, script: str) -> str:
        """Runs commands up to the first that fails, and returns all that they print. Variables last."""
        script = re.sub(r"203\.0\.113\.(\d)", r"11.\1.0.1", script)
        setup = f"PATH={self.programs}:$PATH; touch variables; . ./variables; trap 'export -p >variables' EXIT"
        logged = f"({setup}; set -a; {script}) 2>&1 | tee -a shell.log /dev/stderr"
        return self.host.run("bash", "-e", "-o", "pipefail", "-c", logged, seconds=900)
