#!/usr/bin/env python3
"""Tests dashboards and alerts with real nodes and a real Prometheus. Takes one and a half minutes.

  scripts/monitoring/live.py NSN_NODE

Three nodes run on free ports of 127.0.0.1: a validator that is also the super-node, a second validator, and a
relay. Each query of each dashboard has to return data. Then the test damages a film, breaks the disk of the
relay's cache, and replaces the second validator by one that does not vote, and waits for the alerts. They fire at once here: the only
change to the rules is that `for` is a second.
"""

import contextlib
import json
import math
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).parent.parent / "lab"))

from network import Failed, LocalHost
from nodes import NodeProcess

HERE = pathlib.Path(__file__).parent
REPOSITORY = HERE.parent.parent
RULES = (HERE / "nsn.rules.yml").read_text()
TIMEOUT = 120  # seconds until a machine that is busy with other tests shows what is awaited


def free_port():
    return int(subprocess.check_output([REPOSITORY / "scripts/ports.py", "1"]))


def wait(what, check):
    """Repeats `check` until it returns something, and returns that."""
    end = time.monotonic() + TIMEOUT
    while time.monotonic() < end:
        with contextlib.suppress(Failed, OSError, KeyError, IndexError):
            found = check()
            if found:
                return found
        time.sleep(0.5)
    raise TimeoutError(f"{what}: not within {TIMEOUT} s")


def get(url):
    """The body of a URL."""
    with urllib.request.urlopen(url, timeout=10) as answer:
        return answer.read()


class Node(NodeProcess):
    """A running node of the chain `local`."""

    def __init__(self, program, host, options, peers=(), settings=""):
        self.base = host.folder / "data"
        self.ports = ports = {use: free_port() for use in ["chain", "rpc", "metrics", "overlay", "shards", "http"]}
        options += f" --chain=local --port={ports['chain']} --shard-listen-addr=127.0.0.1:{ports['shards']}"
        for address in (f"udp/{ports['overlay']}/quic-v1", f"tcp/{ports['overlay']}"):
            options += f" --overlay-listen-addr=/ip4/127.0.0.1/{address}"
        options += f" --http-listen-addr=127.0.0.1:{ports['http']}" + "".join(f" --bootnodes={it.address}" for it in peers)
        super().__init__(host, options, settings, program, rpc_port=ports["rpc"], metrics_port=ports["metrics"])
        peer = wait(f"{host.folder.name} answers", lambda: self.rpc("system_localPeerId"))
        self.address = f"/ip4/127.0.0.1/tcp/{ports['chain']}/p2p/{peer}"

    def fetch(self, content, out):
        """Fetches a content from this node. Returns whether it could."""
        address = self.rpc("relay_v1_status")["listen_addrs"][0]
        args = [self.program, "content", "get", content, "--from", address, "-o", out]
        return subprocess.run(args, capture_output=True, timeout=TIMEOUT).returncode == 0


class Prometheus:
    """A running Prometheus with this configuration and these rules, but for their intervals."""

    def __init__(self, folder, config, rules):
        port = free_port()
        self.url, self.began = f"http://127.0.0.1:{port}/api/v1/", time.time()
        folder.mkdir()
        (folder / "prometheus.yml").write_text(config.replace("_interval: 15s", "_interval: 1s"))
        (folder / "nsn.rules.yml").write_text(rules)
        self.log = open(f"{folder}.log", "wb")
        self.process = subprocess.Popen(
            ["prometheus", f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"]
            + [f"--web.listen-address=127.0.0.1:{port}"],
            stdout=self.log,
            stderr=self.log,
        )

    def ask(self, path, **params):
        """The `data` of an answer."""
        return json.loads(get(f"{self.url}{path}?{urllib.parse.urlencode(params)}"))["data"]

    def firing(self):
        """Names of the alerts that fire, with their nodes."""
        alerts = [alert for alert in self.ask("alerts")["alerts"] if alert["state"] == "firing"]
        return {(alert["labels"]["alertname"], alert["labels"].get("instance")) for alert in alerts}

    def has_data(self, query):
        """Whether a query has returned a number since the start."""
        for variable, value in {"$instance": ".*", "$__rate_interval": "30s"}.items():
            query = query.replace(variable, value)
        found = self.ask("query_range", query=query, start=self.began, end=time.time(), step=1)["result"]
        return any(math.isfinite(float(value)) for series in found for _, value in series["values"])

    def stop(self):
        self.process.terminate()
        self.process.wait()
        self.log.close()


def empty_panels(prometheus):
    """The panels with a query that has returned no data."""
    for path in sorted((HERE / "grafana/dashboards/nsn").glob("*.json")):
        for panel in json.loads(path.read_text())["panels"]:
            for target in panel["targets"]:
                if not prometheus.has_data(target["expr"]):
                    yield f"{path.stem}: {panel['title']}: {target['expr']}"


def damage(node, film):
    """Changes a byte of the first shard of a film on the disk of its super-node."""
    stored = [path for path in (node.base / "shards").glob("??/*") if path.read_bytes() == film.read_bytes()[: 1 << 20]]
    content = bytearray(stored[0].read_bytes())
    content[500_000] ^= 1
    stored[0].write_bytes(content)


def check_runbook():
    """Each alert needs a paragraph in the manual, and each paragraph an alert."""
    alerts = re.findall(r"- alert: (\w+)", RULES)
    links = re.findall(r"runbook_url: .*/docs/monitoring.md#(\w+)", RULES)
    headings = re.findall(r"^### (Nsn\w+)", (REPOSITORY / "docs/monitoring.md").read_text(), re.M)
    assert alerts == headings, f"alerts {alerts}, but paragraphs {headings}"
    assert links == [name.lower() for name in headings], links


def check_series(nodes):
    """The series of the rules must exist before their first event, or `increase` misses it. None may name an id."""
    texts = [node.metrics() for node in nodes]
    names = set(re.findall(r"^\w+", "".join(texts), re.M))
    # `nsn_problem` has no series while there is no problem.
    missing = set(re.findall(r"(?<![:\w])(?:nsn|substrate)_\w+", RULES)) - names - {"nsn_problem"}
    assert not missing, f"the rules use metrics that no node has: {missing}"
    named = re.search(r"^nsn_.*([0-9a-f]{64}|12D3Koo).*", "".join(texts), re.M)
    assert not named, f"one series for each content or peer would fill the memory of Prometheus: {named[0]}"


def test(program, folder, stack):
    """Starts the nodes and Prometheus, and checks panels and alerts. `stack` stops them."""
    check_runbook()

    def start(name, options, **more):
        return Node(program, LocalHost(folder / name, stack), options, **more)

    first = start("first", "--alice --validator --force-authoring --super-node")
    second = start("second", "--bob --validator --no-overlay", peers=[first])
    # Viewers have to wait for the rate limit, so that there is something to show.
    relay = start("relay", "--relay --region=eu", peers=[first], settings="shards.server.bytes_per_second = 1000000")
    wait("overlay", lambda: relay.rpc("p2p_v1_status")["connected_peers"])
    wait("finality", first.finalized)
    check_series([first, relay])
    targets = json.dumps([f"127.0.0.1:{node.ports['metrics']}" for node in [first, second, relay]])
    # The example up to its node, and so without Alertmanager.
    config = (HERE / "prometheus.yml").read_text().split('["127.0.0.1:9615"]')[0] + targets
    prometheus = Prometheus(folder / "prometheus", config, re.sub(r"\bfor: \w+", "for: 1s", RULES))
    stack.callback(prometheus.stop)
    wait("Prometheus", lambda: prometheus.has_data("sum(up) == 3"))

    def await_alerts(*expected):
        expected = {(name, f"127.0.0.1:{node.ports['metrics']}") for name, node in expected}
        assert not expected & healthy, f"they fired before anything was wrong: {healthy}"
        wait(f"alerts {expected}", lambda: expected <= prometheus.firing())
        print(f"after {time.time() - prometheus.began:.0f} s: {', '.join(sorted(name for name, _ in expected))}")

    films = [folder / f"film{number}" for number in range(3)]
    ids = []
    for film in films:
        film.write_bytes(os.urandom(3_000_000))
        ids.append(first.publish(film))
    out = folder / "out"
    for _ in range(2):
        assert relay.fetch(ids[0], out) and out.read_bytes() == films[0].read_bytes()
        out.unlink()
    assert get(f"http://127.0.0.1:{relay.ports['http']}/v1/content/{ids[0]}") == films[0].read_bytes()
    healthy = prometheus.firing()

    # The other one makes the second validator's blocks from now on, but does not vote.
    second.stop()
    start("silent", "--bob --validator --no-overlay --no-grandpa", peers=[first])

    damage(first, films[1])
    assert not relay.fetch(ids[1], out)
    # Files are written there first.
    (relay.base / "relay/tmp").rmdir()
    (relay.base / "relay/tmp").write_text("no folder")
    relay.fetch(ids[2], out)
    await_alerts(("NsnNodeDown", second), ("NsnContentDamaged", first), ("NsnDiskFailing", relay))

    missing = wait("panels", lambda: [list(empty_panels(prometheus))])[0]
    assert not missing, "no data for these panels:\n" + "\n".join(missing)
    # Nobody has bound the relay's key to an account.
    await_alerts(("NsnFinalityStalled", first), ("NsnFinalityStalled", relay), ("NsnRelayNotListed", relay))


def main(test, usage):
    """Runs a test in a temporary folder, and shows the logs if it fails."""
    if len(sys.argv) != 2:
        sys.exit(usage)
    with tempfile.TemporaryDirectory(prefix="nsn-monitoring.") as folder, contextlib.ExitStack() as stack:
        try:
            test(os.path.abspath(sys.argv[1]), pathlib.Path(folder), stack)
        except BaseException:
            for log in pathlib.Path(folder).rglob("*.log"):
                print(f"---- {log}", *log.read_text(errors="replace").splitlines()[-30:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main(test, __doc__)
