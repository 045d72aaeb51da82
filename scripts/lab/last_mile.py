"""Cases in which curl gets a film over HTTP/2 and a viewer's lossy line, with BBR and without it."""

import json

from certificates import https_settings
from network import MBIT, Lab, Line, require, until
from programs import curl
from results import Result
from servers import Node, make_film

LINE = Line(20, 80, 1)
# Seconds over which the rate is measured, from the request.
SECONDS = 10
PROBLEM = "bbr_missing"


class LastMile:
    """A super-node whose route has the congestion control `tcp`, and a viewer behind the line."""

    def __init__(self, lab: Lab, tcp: str) -> None:
        host = lab.host(tcp=tcp)
        self.node = Node(host, "--super-node", settings=https_settings(host))
        self.viewer = lab.host(LINE)
        self.health = f"https://{host.address}/health"
        self.film = f"https://{host.address}/v1/content/{self.node.publish(make_film(lab, 24))}"
        until("HTTPS", lambda: curl(host, self.health).status == 200)

    def rate(self) -> float:
        """Downloads the film, and returns the rate in Mbit/s."""
        options = ["-s", "--http2", f"-m{SECONDS}", "-o/dev/null", "-w%{http_version} %{http_code} %{speed_download}"]
        version, status, speed = self.viewer.run("curl", *options, self.film, may_fail=True).split()
        require(version == "2" and status == "200", f"curl has got {status} over HTTP/{version}")
        return float(speed) / MBIT

    def is_serving(self) -> bool:
        return curl(self.viewer, self.health).status == 200

    def has_metric(self) -> bool:
        return any(PROBLEM in line and line.endswith(" 1") for line in self.node.metrics().splitlines())

    def warnings(self) -> int:
        """How many of log, metrics and `doctor` warn of a missing BBR."""
        findings = json.loads(self.node.command("doctor --json", may_fail=True))["findings"]
        is_finding = any(it["check"] == PROBLEM and it["verdict"] == "warning" for it in findings)
        is_logged = "cubic instead of BBR" in (self.node.host.folder / "node.log").read_text()
        return is_logged + self.has_metric() + is_finding


def bbr(lab: Lab) -> list[Result]:
    """The system's default is CUBIC, and the node selects BBR."""
    mile = LastMile(lab, "cubic")
    return [
        Result("rate", mile.rate(), "Mbit/s", at_least=10),
        Result("warnings", mile.warnings(), "of log, metrics and doctor", at_most=0, in_each_run=True),
    ]


def cubic(lab: Lab) -> list[Result]:
    """The route locks CUBIC. The node warns and stays healthy, and the warning ends once the route has BBR."""
    mile = LastMile(lab, "lock cubic")
    require(not mile.has_metric(), "a request from the node's own machine has caused the warning")

    detail = {"mbit": mile.rate()}
    warnings = mile.warnings()
    require(mile.is_serving(), "the warning has changed /health")
    require(mile.node.command("health").strip() == "healthy", "the warning has changed `nsn-node health`")

    if not lab.is_quick:
        host = mile.node.host
        host.ip(f"route replace 11.0.0.0/8 via {host.gateway} congctl lock bbr")
        until("the end of the warning", lambda: mile.is_serving() and not mile.has_metric(), pause=5)
    return [Result("warnings", warnings, "of log, metrics and doctor", at_least=3, in_each_run=True, detail=detail)]
