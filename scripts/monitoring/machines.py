#!/usr/bin/env python3
"""Tests that the alerts of two machines stay apart in a real Alertmanager. Takes half a minute.

  scripts/monitoring/machines.py NSN_NODE

Each machine is a relay with a Prometheus, set up as docs/monitoring.md says. Both relays stop, and one starts
again. The receiver has to hear of both by their machines' names, and of the end of the one alert only.
"""

import http.server
import json
import re
import subprocess
import threading

from live import HERE, REPOSITORY, RULES, LocalHost, Node, Prometheus, free_port, get, main, wait

HOSTS = ["relay-1.example", "relay-2.example"]


class Receiver(http.server.BaseHTTPRequestHandler):
    """A webhook that keeps the status and summary of each alert of which it hears."""

    heard = []

    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.heard.extend((alert["status"], alert["annotations"]["summary"]) for alert in message["alerts"])
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


class Alertmanager:
    """A running Alertmanager with the example's configuration, but for addresses and times."""

    def __init__(self, folder, receiver):
        self.address = f"127.0.0.1:{free_port()}"
        config = (HERE / "alertmanager.yml").read_text().replace("127.0.0.1:5001", f"127.0.0.1:{receiver}")
        (folder / "alertmanager.yml").write_text(re.sub(r"(group_wait|group_interval): \w+", r"\1: 1s", config))
        self.log = open(folder / "alertmanager.log", "wb")
        self.process = subprocess.Popen(
            ["prometheus-alertmanager", f"--config.file={folder}/alertmanager.yml", f"--storage.path={folder}/alerts"]
            + [f"--web.listen-address={self.address}", "--cluster.listen-address="],
            stdout=self.log,
            stderr=self.log,
        )
        wait("Alertmanager", lambda: get(f"http://{self.address}/-/ready"))

    def down(self):
        """The nodes for which NsnNodeDown is active."""
        labels = [alert["labels"] for alert in json.loads(get(f"http://{self.address}/api/v2/alerts"))]
        return sorted(each["instance"] for each in labels if each["alertname"] == "NsnNodeDown")

    stop = Prometheus.stop


def config_of(host, relay, alertmanager):
    """The configuration that the manual's command writes on a machine with this name."""
    command = re.search(r"^(sed .*) >/etc/", (REPOSITORY / "docs/monitoring.md").read_text(), re.M)[1]
    config = subprocess.check_output(["bash", "-c", f"hostname() {{ echo {host}; }}; {command}"], cwd=HERE, text=True)
    # The target stays 127.0.0.1:9615, as on each real machine; the node gets the requests as their proxy.
    proxy = f"job_name: nsn\n    proxy_url: http://127.0.0.1:{relay.ports['metrics']}"
    return config.replace("job_name: nsn", proxy).replace("127.0.0.1:9093", alertmanager.address)


def test(program, folder, stack):
    def started(server):
        stack.callback(server.stop)
        return server

    receiver = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    stack.callback(receiver.shutdown)
    alertmanager = started(Alertmanager(folder, receiver.server_port))
    relays = [Node(program, LocalHost(folder / host, stack), "--relay") for host in HOSTS]
    rules = RULES.replace('up{job="nsn"} == 0\n        for: 3m', 'up{job="nsn"} == 0\n        for: 3s')
    servers = [
        started(Prometheus(folder / f"{host}.prometheus", config_of(host, relay, alertmanager), rules))
        for host, relay in zip(HOSTS, relays)
    ]
    starts = "substrate_process_start_time_seconds"
    wait("Prometheus", lambda: all(server.has_data(starts) for server in servers) and not alertmanager.down())

    def has_heard(status, host):
        """Whether this is the receiver's latest news of a machine."""
        return [news for news, summary in Receiver.heard if summary == f"{host} does not answer"][-1] == status

    for relay in relays:
        relay.stop()
    wait("both alerts", lambda: alertmanager.down() == HOSTS and all(has_heard("firing", host) for host in HOSTS))

    relays[0].start()
    wait("the end of the first alert", lambda: has_heard("resolved", HOSTS[0]) and alertmanager.down() == HOSTS[1:])
    assert has_heard("firing", HOSTS[1]), Receiver.heard
    # NsnCrashLoop counts restarts like this.
    wait("the restart", lambda: servers[0].has_data(f"changes({starts}[1h]) == 1"))
    print(*(f"{status}: {summary}" for status, summary in Receiver.heard), sep="\n")


if __name__ == "__main__":
    main(test, __doc__)
