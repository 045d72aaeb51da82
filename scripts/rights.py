"""The rights that test steps need. Each is probed by using it, since root in a container lacks most of them."""

import os
import subprocess
from dataclasses import dataclass

# Exit status of a shell that has not found a program.
NOT_FOUND = 127

# Runs a command with a network and a process table of its own. All its processes end with it.
UNSHARE = "unshare --net --pid --fork --kill-child --mount-proc"


@dataclass(frozen=True)
class Right:
    """Something that the system may forbid."""

    # Completes "it needs ...".
    name: str
    # A shell command that succeeds only with the right.
    probe: str

    def is_missing(self) -> bool:
        """Whether the probe fails. A program that is not installed yet does not count."""
        environment = os.environ | {"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
        done = subprocess.run(self.probe, shell=True, env=environment, capture_output=True)
        return done.returncode not in (0, NOT_FOUND)


NETWORKS = Right("root's right to create namespaces and mounts", f"{UNSHARE} ip link set lo up")
DISKS = Right("/dev/fuse and /dev/loop-control", "true </dev/fuse </dev/loop-control")
USER_NETWORKS = Right("the right to create a network namespace", f"{UNSHARE} --map-root-user ip link set lo up")
# AppArmor can allow user namespaces to bubblewrap alone, so no other program would show this right.
SANDBOX = Right("user namespaces for bubblewrap", "bwrap --unshare-all --unshare-user --ro-bind / / true")
