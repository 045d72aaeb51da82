"""Runs the commands of docs/network.md on four hosts and a laptop, with Caddy as the ACME server."""

import json
import re
import shlex
import shutil
import time
from pathlib import Path

from certificates import trust
from laptop import Laptop, follow, kill_node, node_process, script_of, steps_of
from network import Host, Lab, Line, require, until
from programs import REPOSITORY, Browser, curl
from results import Result


def start_acme(host: Host) -> str:
    """Starts an ACME server whose certificates the lab trusts. Returns the address of its directory."""
    route = {"match": [{"host": [host.address]}], "handle": [{"handler": "acme_server"}]}
    apps = {
        "http": {"servers": {"acme": {"listen": [":443"], "routes": [route]}}},
        "pki": {"certificate_authorities": {"local": {"install_trust": False}}},
        "tls": {"automation": {"policies": [{"subjects": [host.address], "issuers": [{"module": "internal"}]}]}},
    }
    config = {"admin": {"disabled": True}, "storage": {"module": "file_system", "root": str(host.folder)}, "apps": apps}
    (host.folder / "caddy.json").write_text(json.dumps(config))
    # Caddy locks the database of its ACME server, which is in the user's folder by default.
    folders = [f"{name}={host.folder}" for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME")]
    host.start("caddy", "env", *folders, "caddy", "run", "--config", "caddy.json")

    directory = f"https://{host.address}/acme/local/directory"
    until("the ACME server", lambda: curl(host, directory, "-k").status == 200)
    trust(host.folder / "pki/authorities/local/root.crt")
    return directory


def start_prometheus(host: Host) -> None:
    """Watches the host's node with the package's rules, which fire at once here."""
    folder = REPOSITORY / "scripts/monitoring"
    rules = re.sub(r"(?m)^ +for: .*\n", "", (folder / "nsn.rules.yml").read_text())
    (host.folder / "nsn.rules.yml").write_text(rules)
    (host.folder / "prometheus.yml").write_text((folder / "prometheus.yml").read_text().replace("15s", "2s"))
    options = "--config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address=127.0.0.1:9090"
    host.start("prometheus", "prometheus", *options.split())


def check_invitations(laptop: Laptop) -> None:
    """A used invitation and one that was taken back admit no further machine, and change nothing on it."""
    invite = "nsn-node network invite five --key-file root.key --rpc $rpc"
    laptop.run(f"nsn-node key generate --file five.key; {invite} >five.token; {invite} --take-back")
    for token in ("two.token", "five.token"):
        printed = laptop.run(f"! nsn-node network join {token} --relay --host 11.5.0.1 --region eu --key-file five.key")
        require("was used or taken back" in printed and not (laptop.host.folder / "nsn").exists(), printed)


def check_restore(laptop: Laptop, server: Host, film: str) -> None:
    """A server whose folder is lost comes back from the archive of docs/backup.md, with its identity, and serves."""

    def run(command: str) -> str:
        return laptop.run(f"ssh {server.address} bash -ec {shlex.quote(shlex.quote(command))}")

    def identity() -> object:
        return json.loads(run("nsn-node relay status --json"))["peer_id"]

    before = identity()
    save, unpack, start = steps_of("backup.md")
    follow(save, run)
    process = Path(f"/proc/{node_process(server)}")
    kill_node(server)
    until("the end of the node", lambda: not (process / "exe").exists())
    shutil.rmtree(server.folder / "nsn")

    follow(unpack + start, run)
    until("the film", lambda: curl(laptop.host, f"https://{server.address}/v1/content/{film}").status == 206)
    require(identity() == before, "the restored node has another key")
    until("all copies", lambda: "No film lacks" in laptop.run("nsn-node network status --rpc $rpc || true"), 120)


def with_rows_by_address(status: str) -> str:
    """The output of `network status` in the manual's order. The command's order depends on random keys."""
    table, summary = status.split("\n\n", 1)
    heading, *rows = table.splitlines()
    return "\n".join([heading, *sorted(rows, key=lambda row: row.split()[-1]), summary])


def founding(lab: Lab) -> list[Result]:
    servers = [lab.host(Line(100, rtt_ms)) for rtt_ms in (10, 10, 10, 100)]
    laptop = Laptop(lab, lab.host(Line(20, 40, 0.1)))
    directory = start_acme(lab.host())
    for server in servers:
        laptop.add_server(server, f"[http.acme]\ndirectory = '{directory}'\n")
    keys, *steps, check = steps_of("network.md")
    examples = [example for step in steps for example in step]
    commands = script_of(examples)
    status = script_of(check)

    follow(keys, laptop.run)
    began = time.monotonic()
    link, film = follow(examples, laptop.run).split()[-2:]
    seconds = time.monotonic() - began

    until("three copies", lambda: laptop.run(f"nsn-node content nodes {film} --rpc $rpc").count("complete") == 3)
    browser = Browser(laptop.host, link)
    browser.wait_playing()
    browser.close()

    def state() -> object:
        balances = laptop.run("for key in *.key; do nsn-node account balance --key-file $key --rpc $rpc --json; done")
        return balances, [node_process(server) for server in servers]

    before = state()
    laptop.run(commands)
    require(state() == before, "the repeated commands have paid, or restarted a node")
    check_invitations(laptop)

    founder = servers[0]
    start_prometheus(founder)
    follow(check, lambda command: with_rows_by_address(laptop.run(command)))
    check_restore(laptop, servers[2], film)

    lab.router.ip(f"rule add from {servers[1].address} blackhole")
    lost_at = time.monotonic()
    until("the alert", lambda: "NsnCopiesMissing" in curl(founder, "http://127.0.0.1:9090/api/v1/alerts").text, 120)
    noticed = time.monotonic() - lost_at

    network = f"https://{founder.address}/network"
    for shown in (laptop.run(f"! {status}"), curl(laptop.host, network).text):
        require("2 of 3 copies" in shown and "unreachable" in shown, f"the lost node does not show: {shown}")
    require("has 2 of 3" in laptop.run("ssh 11.1.0.1 nsn-node doctor"), "doctor does not name the film")
    require("2 of 3 copies" in laptop.run(f"nsn-node content nodes {film} --rpc $rpc"), "no warning of the copies")
    require(Browser(laptop.host, network, "picture").process.wait(60) == 0, "the page is too wide or not accessible")

    return [
        Result("commands", commands.count("nsn-node "), "commands", at_most=8, detail={"seconds": seconds}),
        Result("loss_noticed", noticed, "s", at_most=90),
    ]
