"""Runs `network found` on one host that meets the usual first mistakes.

Pebble is the ACME server. Like Let's Encrypt, and unlike Caddy, it validates in the background.
"""

import json
import os
import socket
import ssl
import subprocess

from certificates import https_settings
from laptop import kill_node, node_process
from network import Lab, require, until
from programs import curl
from results import Result

# Any account will do as root, since nothing is signed with it.
ROOT = "5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY"


class AcmeServer:
    def __init__(self, lab: Lab) -> None:
        host = lab.host()
        https_settings(host)
        config = {"listenAddress": ":443", "certificate": "cert.pem", "privateKey": "key.pem", "tlsPort": 443}
        (host.folder / "pebble.json").write_text(json.dumps({"pebble": config}))
        command = "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json"
        self.log = host.start("pebble", *command.split())

        self.directory = f"https://{host.address}/dir"
        until("the ACME server", lambda: curl(host, self.directory).status == 200)

    def orders(self) -> int:
        return self.log.read_text().count("Added order")


class Founder:
    """A host with a key, and settings that name an ACME server of the lab."""

    def __init__(self, lab: Lab, acme: AcmeServer) -> None:
        self.host = lab.host()
        self.program = os.environ["NSN_NODE"]
        self.settings = self.host.folder / "nsn/nsn.toml"
        self.settings.parent.mkdir()
        self.settings.write_text(f"[http.acme]\ndirectory = '{acme.directory}'\n")
        self.host.run(self.program, "key", "generate", "--file", "one.key")
        lab.cleanup.callback(kill_node, self.host)

        options = f"--root {ROOT} --host {self.host.address} --region eu --relay --key-file one.key --dir nsn"
        self.command = [self.program, "network", "found", "club", *options.split()]

    def found(self, *runner: str, status: int = 0) -> str:
        """Runs the command, and returns its standard error."""
        with self.host.entered():
            ended = subprocess.run([*runner, *self.command], cwd=self.host.folder, capture_output=True, text=True)
        require(ended.returncode == status, f"status {ended.returncode}: {ended.stderr}")
        return ended.stderr

    def doctor(self, *options: str) -> str:
        return self.host.run(self.program, "doctor", *options, may_fail=True)

    def certificate(self) -> str:
        with self.host.entered():
            return ssl.get_server_certificate((self.host.address, 443), timeout=10)

    def restart(self) -> None:
        kill_node(self.host)
        until("the node's end", lambda: "No node answers" in self.doctor())
        self.found()


def alone(lab: Lab) -> list[Result]:
    """The command succeeds on a node that has been without peers for long."""
    acme = AcmeServer(lab)
    founder = Founder(lab, acme)
    founder.found()
    process = node_process(founder.host)

    until("the NAT state offline", lambda: '"offline"' in founder.doctor("--json"))
    printed = founder.found()
    require("network invite" in printed.splitlines()[-1], f"the next step is missing: {printed}")
    require("is alone" in founder.doctor(), founder.doctor())
    require(node_process(founder.host) == process, "the repeated command has restarted the node")
    return [Result("orders", acme.orders(), "orders", at_most=1)]


def firewall(lab: Lab) -> list[Result]:
    """A closed port 443 is reported with the server's reason, and the repeated command orders at once."""
    acme = AcmeServer(lab)
    founder = Founder(lab, acme)
    rule = f"to {founder.host.address} ipproto tcp dport 443 blackhole"
    lab.router.ip(f"rule add {rule}")

    founder.host.start("found", *founder.command)
    until("the failed order", lambda: "No certificate" in founder.doctor(), 240)
    require("acme:error:" in founder.doctor(), f"the server's reason is missing: {founder.doctor()}")
    founder.host.processes["found"].kill()
    process = node_process(founder.host)

    lab.router.ip(f"rule delete {rule}")
    founder.found()
    require(node_process(founder.host) != process, "the command has waited for the node's next order")
    return [Result("orders", acme.orders(), "orders", at_most=2)]


def staging(lab: Lab) -> list[Result]:
    """A certificate is kept until the settings name another server, also as version 0.2.0 has stored it."""
    trial = AcmeServer(lab)
    production = AcmeServer(lab)
    founder = Founder(lab, trial)
    founder.found()
    first = founder.certificate()

    (founder.host.folder / "nsn/data/http/issuer").unlink(missing_ok=True)
    founder.restart()
    require(founder.certificate() == first, "the stored certificate is not used")

    founder.settings.write_text(founder.settings.read_text().replace(trial.directory, production.directory))
    founder.restart()
    until("the other server's certificate", lambda: founder.certificate() != first, 30)

    founder.restart()
    return [Result("orders", trial.orders() + production.orders(), "orders", at_most=2)]


def port(lab: Lab) -> list[Result]:
    """A port that is not permitted or taken is named before anything is written."""
    acme = AcmeServer(lab)
    founder = Founder(lab, acme)

    printed = founder.found("setpriv", "--bounding-set=-net_bind_service", "--inh-caps=-net_bind_service", status=1)
    require("setcap cap_net_bind_service" in printed, printed)

    with founder.host.entered(), socket.create_server(("", 443)):
        printed = founder.found(status=1)
    require("free the port" in printed, printed)

    require(list(founder.settings.parent.iterdir()) == [founder.settings], "the command has set up a node")
    return [Result("orders", acme.orders(), "orders", at_most=0)]
