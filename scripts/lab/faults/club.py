"""The network of docs/network.md behind 1:1 NATs, and what its operator does with it."""

import json
import re
import time
from collections.abc import Callable
from typing import Any

from certificates import https_settings
from laptop import Laptop, script_of, steps_of
from network import Lab, require, until

from faults.machine import DAY, Machine, set_clock

# Four servers of the manual, and those that join later.
HOSTS = 8

# Time within which blocks are finalised again, and that for all other repairs, in seconds.
FINALITY_TIME = 90
REPAIR_TIME = 300

# A score below this graylists an account.
GRAYLIST_BELOW = 200


class Club:
    """The terms are in blocks of one second. `session` is also the length of an audit window."""

    def __init__(self, lab: Lab, session: int = 16, grace: int = 600, day: int = DAY) -> None:
        self.day = day
        self.lab = lab
        self.terms = {
            "audits": {"windowLength": session},
            "validators": {"sessionLength": session, "slotDuration": 1000},
            "catalogue": {"grace": grace},
        }
        hosts = [lab.cloud_host() for _ in range(HOSTS)]
        self.laptop = Laptop(lab, lab.host())
        (self.laptop.host.folder / "profile").touch()
        for host in hosts:
            https = re.sub(r"'(\w+\.pem)'", rf"'{host.folder}/\1'", https_settings(host))
            self.laptop.add_server(host, https + "overlay.peers.book.save_every = '5s'\nsurvey_every = '10s'\n")

        self.spares = [Machine(host) for host in hosts]
        self.members: list[Machine] = []
        # Seconds by which all clocks were moved.
        self.offset = 0

    def log(self, line: str) -> None:
        with (self.laptop.host.folder / "history.log").open("a") as history:
            history.write(f"{time.strftime('%T')} {line}\n")

    def wait(self, what: str, attempt: Callable[[], object], seconds: float = REPAIR_TIME) -> float:
        """Waits for a state, and returns the seconds that this took."""
        began = time.monotonic()
        until(what, attempt, seconds, pause=1)
        took = time.monotonic() - began
        self.log(f"{what}: {took:.0f} s")
        return took

    def run(self, script: str) -> str:
        """Runs commands on the laptop. Each machine that they set up becomes a member."""
        printed = self.laptop.run(f". ./profile; {script}")
        for command in script.replace("\\\n", "").splitlines():
            key = re.search(r"(\w+)\.key", command)
            host = re.search(r"--host (?:203\.0\.113|11)\.(\d)", command)
            for machine in self.spares[:]:
                if key and host and machine.host.address == f"11.{host[1]}.0.1":
                    machine.account = key[1]
                    roles = re.findall(r"--validator|--relay|--(?:room|capacity|region|partner) \S+", command)
                    machine.roles = " ".join(roles)
                    self.spares.remove(machine)
                    self.members.append(machine)
        return printed

    def refusal(self, command: str) -> str:
        """Runs a command that has to fail, and returns what it prints."""
        return self.laptop.run(f". ./profile; ! {command}")

    def found_first(self) -> list[str]:
        """Runs the manual up to `network found`. Returns its commands for each further server."""
        keys, found, *joins, _, _ = map(script_of, steps_of("network.md"))
        self.run(keys)
        self.write_short_chain()
        # The founder may run a released program, which knows only the older name.
        self.run(found.replace("--capacity", "--room"))
        self.log("the first server runs")
        return joins

    def found(self) -> list[Machine]:
        """Runs the manual, and waits for its four validators."""
        self.run_together(self.found_first())
        self.log("all servers have joined")
        self.wait_for_validators()
        return self.members[:]

    def run_together(self, scripts: list[str]) -> None:
        jobs = "".join(f"(\n{script}\n) & job{number}=$!\n" for number, script in enumerate(scripts))
        self.run(jobs + "; ".join(f"wait $job{number}" for number in range(len(scripts))))

    def write_short_chain(self) -> None:
        """Writes the specification that `network found` would, but with short terms. The command then keeps it."""
        founder = self.spares[0]
        root, account = self.run("echo $root $one").split()
        options = f"--id club --account {account} --base-path nsn/data --public-addr /ip4/{founder}/tcp/30333"
        founder.run(f"nsn-node chain keys {options} >keys.json && nsn-node chain new --plain --root {root} keys.json")

        file = founder.host.folder / "club.json"
        chain = json.loads(file.read_text())
        for pallet, terms in self.terms.items():
            chain["genesis"]["runtimeGenesis"]["patch"].setdefault(pallet, {}).update(terms)
        file.write_text(json.dumps(chain))
        founder.run("nsn-node export-chain-spec --chain club.json --raw --output nsn/chain.json")

        # The length of a day follows from the block time, so only the raw state can shorten it.
        raw = founder.host.folder / "nsn/chain.json"
        usual, short = (f'"0x{blocks.to_bytes(4, "little").hex()}"' for blocks in (DAY, self.day))
        raw.write_text(raw.read_text().replace(usual, short))

    def join(self, account: str, roles: str, inviter: Machine) -> Machine:
        """Adds the next spare machine. The account is created unless it exists."""
        machine = self.spares[0]
        seat = f"--validator ${account}" if "--validator" in roles else ""
        self.run(f"""
            [ -e {account}.key ] || {account}=$(nsn-node key generate --file {account}.key)
            nsn-node network invite {machine} {seat} --key-file root.key --rpc {inviter.url} >token
            cat token {account}.key | ssh {machine} nsn-node network join - --host {machine} {roles} --key-file -
        """)
        self.log(f"{machine} has joined with the account {account}")
        return machine

    def remove(self, machine: Machine) -> Any:
        """Runs `network remove` at another member, and returns its JSON."""
        other = next(it for it in self.members if it is not machine)
        keys = f"--key-file {machine.account}.key --key-file root.key"
        printed = self.run(f"nsn-node network remove {machine.peer_id()} {keys} --rpc {other.url} --json")
        return json.loads(printed.splitlines()[-1])

    def switch_off_when_allowed(self, machine: Machine, linger: Callable[[], None] = lambda: None) -> None:
        """Runs `linger` once `network remove` allows it, ends the machine, and checks that others have its blobs."""
        self.wait("the end of the handover", lambda: not self.remove(machine)["needed"])
        linger()
        self.destroy(machine)

        kept = set().union(*(it.blobs("shards") for it in self.members))
        lost = [path.name for path in machine.blob_files("shards") if not path.suffix and path.read_bytes() not in kept]
        require(not lost, f"{machine} may be switched off, but only it has {lost}")

    def destroy(self, machine: Machine) -> None:
        """Ends a machine for good. Its address answers nothing any more."""
        self.members.remove(machine)
        self.lab.router.ip(f"rule add from {machine} blackhole")
        machine.kill()
        self.log(f"{machine} is destroyed")

    def restart(self, machines: list[Machine], seconds_later: int = 0) -> None:
        """Kills machines together, and starts them again."""
        for machine in machines:
            machine.kill()
        if seconds_later:
            self.offset += seconds_later
            for host in [self.laptop.host, *(it.host for it in self.members + self.spares)]:
                set_clock(host, self.offset)
        for machine in machines:
            machine.start()

    def wait_for_finality(self, machines: list[Machine] | None = None, seconds: float = FINALITY_TIME) -> float:
        """Waits until each machine has finalised a block that none of them had when all first answered."""
        machines = machines or self.members
        newest: list[int] = []

        def is_final() -> bool:
            newest[:] = newest or [it.best() for it in machines]
            finalized = {it: it.finalized() for it in machines}
            require(min(finalized.values()) > max(newest), f"finalised are {finalized}, the newest were {newest}")
            return True

        return self.wait("new finalised blocks", is_final, seconds)

    def wait_for_validators(self) -> None:
        """Waits until exactly the members that should validate do so."""
        names = {it.account for it in self.members if "--validator" in it.roles or it.account == "one"}
        accounts = set(self.run("echo " + " ".join(f"${name}" for name in names)).split())

        def is_complete(machine: Machine) -> bool:
            status = machine.rpc("network_v1_status")
            return set(status["validators"]) == accounts and not status.get("validators_down")

        self.wait(f"{len(names)} validators", lambda: all(map(is_complete, self.members)))

    def wait_for_health(self) -> None:
        """Waits until `doctor` finds no problem and each member reaches all others, and checks the scores."""
        self.wait("a clean doctor", lambda: [it.run("nsn-node doctor >doctor.log") for it in self.members])
        peers = {it.peer_id() for it in self.members}

        def sees_all(machine: Machine) -> bool:
            states = [it["state"] for it in machine.rpc("network_v1_status")["nodes"] if it["peer_id"] in peers]
            require(states == ["up"] * len(peers), f"{machine} sees {states}")
            return True

        self.wait("all members to be up", lambda: all(map(sees_all, self.members)))
        self.check_scores(self.members[0])

    def check_scores(self, witness: Machine) -> None:
        for address, account in witness.rpc("network_v1_status")["accounts"].items():
            scores = [account["seeder"], account["validator"], *(change["score"] for change in account["changes"])]
            require(min(scores) >= GRAYLIST_BELOW, f"{address} was graylisted: {account}")
