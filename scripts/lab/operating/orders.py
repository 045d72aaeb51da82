"""Faults of a machine that orders certificates from Pebble.

A day is simulated by starts of the node, each with a later clock. A start orders at once, where a running node pauses.
"""

import os
import ssl
import time
from contextlib import ExitStack
from signal import Signals

from faults.machine import set_clock
from first_node import AcmeServer
from network import Lab, require, until
from results import Result

from operating.mounts import Disk

DAY = 24 * 3600
STARTS = 8

DISK_FAULTS = ("errors", "readonly", "full")
FAULTS = (*DISK_FAULTS, "unwritable_key", "crash_loop", "lost_key", "jumping_clock")


class Machine:
    def __init__(self, lab: Lab) -> None:
        self.acme = AcmeServer(lab)
        self.host = lab.host()
        self.disk = Disk(self.host, "http")
        self.log = self.host.folder / "node.log"
        settings = f"[http.acme]\ndirectory = '{self.acme.directory}'\nnames = ['{self.host.address}']"
        (self.host.folder / "nsn.toml").write_text(settings)

    def start(self, clock: int) -> None:
        set_clock(self.host, clock)
        self.log.write_text("")
        options = "--chain dev --relay --base-path data --nsn-config nsn.toml --no-mdns --no-telemetry"
        command = f". ./profile && exec {os.environ['NSN_NODE']} {options} --https-listen-addr 0.0.0.0:443"
        self.host.start("node", "sh", "-c", command)

    def kill(self) -> None:
        self.host.processes["node"].send_signal(Signals.SIGKILL)
        self.host.processes["node"].wait()

    def issued(self) -> int:
        return self.acme.log.read_text().count("Issued certificate serial")

    def certificate(self) -> str:
        with self.host.entered():
            return ssl.get_server_certificate((self.host.address, 443), timeout=10)

    def has_reported(self) -> bool:
        return 'problem="certificate"' in self.log.read_text()

    def run_once(self, fault: str, number: int) -> None:
        # Pebble's certificates last five years.
        jump = 10 * 365 * DAY if fault == "jumping_clock" and number % 2 else 0
        steps = self.acme_steps()
        self.start(number * DAY // STARTS + jump)

        if fault == "crash_loop":
            # The worst moment: the server has the certificate, and the node has not.
            until("the order", lambda: self.acme_steps() > steps or self.is_saved(), pause=0.01)
        elif fault in DISK_FAULTS or fault == "unwritable_key" or jump:
            until("the problem", self.has_reported)
        else:
            until("the order", lambda: self.has_reported() or (self.is_saved() and self.certificate()))
            time.sleep(1)
        require(fault != "unwritable_key" or self.certificate(), "the certificate is not presented")

        self.kill()
        if fault == "lost_key":
            (self.disk.files / "key.pem").unlink(missing_ok=True)

    def acme_steps(self) -> int:
        """Rises when the server has issued a certificate, and when it is asked for its order afterwards."""
        _, issue, later = self.acme.log.read_text().partition("Issued certificate serial")
        return self.issued() + later.count("POST /my-order/") if issue else 0

    def is_saved(self) -> bool:
        return (self.disk.files / "issuer").exists()


def day(fault: str, lab: Lab) -> list[Result]:
    machine = Machine(lab)
    with ExitStack() as broken:
        if fault in DISK_FAULTS:
            broken.enter_context(machine.disk.failing(fault))
        if fault == "unwritable_key":
            (machine.disk.files / "key.pem").mkdir()
            broken.callback((machine.disk.files / "key.pem").rmdir)
        for number in range(STARTS):
            machine.run_once(fault, number)

    machine.start(DAY)
    if fault == "lost_key":
        until("the limit", lambda: "has ordered too often" in machine.log.read_text())
    else:
        until("HTTPS after the repair", lambda: machine.certificate() and machine.is_saved())
    return [Result("issued", machine.issued(), "certificates", at_most=2)]
