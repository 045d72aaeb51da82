"""The named case in which two of three people are root, and one of their keys is lost."""

import json
import os
import re
import subprocess
from typing import Any

from laptop import follow, script_of, steps_of
from network import Lab, require
from results import Result

from faults.club import FINALITY_TIME, REPAIR_TIME, Club
from faults.films import Films

# The exit status of a call that needs further members.
WAITING = 4

# The beginning of a compressed runtime, which an optimised program has.
COMPRESSED = bytes.fromhex("52bc537646db8e05")


class Members:
    """Runs the commands of root's members on the club's laptop."""

    def __init__(self, club: Club) -> None:
        self.club = club

    def show(self) -> Any:
        return json.loads(self.club.run("nsn-node root show --json --rpc $rpc"))

    def type_in(self, command: str) -> str:
        """Runs a command of docs/root.md, which may end by waiting. `ID` is the newest waiting call."""
        command = re.sub(r"\bID\b", lambda _: self.show()["calls"][-1]["id"], command)
        return self.club.run(f"{command} || [ $? = {WAITING} ]")

    def waits(self, command: str) -> None:
        self.club.run(f"status=0; {command} || status=$?; [ $status = {WAITING} ]")

    def propose(self, command: str, words: str) -> str:
        """Runs a command of the member a, who cannot finish it alone. Returns the id of its call."""
        self.waits(command)
        self.waits(command)
        (call,) = self.show()["calls"]
        require(words in call["steps"][0], f"{command}: {call}")

        self.waits(f"nsn-node root approve {call['id']} --force --key-file a.key --rpc $rpc")
        require(self.show()["calls"] == [call], "one member has approved twice")
        return str(call["id"])

    def approve(self, call: str, member: str) -> None:
        self.club.run(f"nsn-node root approve {call} --key-file {member}.key --rpc $rpc")

    def refuses(self, command: str, reason: str) -> None:
        printed = self.club.refusal(f"nsn-node {command} --rpc $rpc")
        require(reason in printed, f"{command}: {printed}")

    def balance(self, member: str) -> float:
        return float(self.club.run(f"nsn-node account balance --key-file {member}.key --rpc $rpc").split()[0])


def invite(members: Members, script: str) -> None:
    """Follows the manual's commands for a further validator."""
    command, join = script.replace("root.key", "a.key").split("\n", 1)
    before = members.balance("a") + members.balance("b")
    call = members.propose(command, "become a validator")
    members.waits(command.replace("a.key", "b.key"))
    members.approve(call, "b")

    members.club.run(f"{command}\n{command}\n{join}")
    paid = before - members.balance("a") - members.balance("b")
    require(round(paid) == 30, f"the invitation has cost {paid} UNIT")
    members.club.wait_for_validators()


def upgrade(members: Members) -> None:
    """Installs the program's own runtime with the next version, at the first server."""
    club = members.club
    one = club.members[0]
    version = one.rpc("state_getRuntimeVersion")["specVersion"]
    chain = json.loads(club.lab.router.run(os.environ["NSN_NODE"], "export-chain-spec", "--chain", "dev", "--raw"))
    code = bytes.fromhex(chain["genesis"]["raw"]["top"]["0x" + b":code".hex()][2:])
    if code.startswith(COMPRESSED):
        code = subprocess.check_output(["zstd", "--decompress"], input=code.removeprefix(COMPRESSED))

    # The version's section has the name of the implementation, the authoring version 1, and this number.
    # The code keeps the old one, so the file needs --force, and no signature is valid afterwards.
    old, new = (b"nsn-node\1\0\0\0" + it.to_bytes(4, "little") for it in (version, version + 1))
    (one.host.folder / "next.wasm").write_bytes(code.replace(old, new))

    command = f"ssh {one} nsn-node chain upgrade next.wasm --force --key-file {club.laptop.host.folder}"
    call = members.propose(f"{command}/a.key", "authorise the runtime")
    members.refuses(f"root approve {call} --key-file d.key", "chain upgrade FILE")
    (club.laptop.host.folder / "next.wasm").write_bytes(code.replace(old, new))
    members.refuses("chain upgrade next.wasm --force --key-file d.key", "takes no call of")
    club.run(f"{command}/d.key")
    require(one.rpc("state_getRuntimeVersion")["specVersion"] == version + 1, "the runtime is the old one")


def run(lab: Lab) -> list[Result]:
    """Follows docs/root.md on a founded network, with each kind of call in between."""
    club = Club(lab, session=10, grace=10)
    members = Members(club)
    join_two, *_ = club.found_first()
    one = club.members[0]
    accounts, hand_over, proposal, approval, replacement, check = steps_of("root.md")

    club.run(script_of(accounts) + "\nnsn-node root referee $four --key-file root.key --rpc $rpc")
    follow(hand_over + proposal + approval, members.type_in)
    members.refuses("validator remove $one --key-file root.key", "only root")
    invite(members, join_two)

    film = Films(club).publish(2, one)
    members.approve(members.propose(f"nsn-node content take-down {film} --key-file a.key --rpc $rpc", "bar and"), "c")
    club.wait("the takedown", lambda: one.rpc("content_v1_registration", str(film))["state"] == "taken_down")

    two = club.members[1]
    remove = f"nsn-node network remove {two} --key-file two.key --key-file a.key --rpc $rpc"
    members.approve(members.propose(remove, "remove the validator"), "b")
    club.wait("the removal", lambda: "is removed" in club.run(remove))

    call = members.propose("nsn-node validator add $three --key-file a.key --rpc $rpc", "add the validator")
    members.refuses(f"root approve {call} --key-file b.key", "known to work")
    members.refuses(f"root approve {call} --force --key-file b.key", "NoSessionKeys")

    bar = "nsn-node channel bar $three --key-file a.key --rpc $rpc"
    call = members.propose(bar, "bar the channel")
    members.refuses(f"root cancel {call} --key-file b.key", "has proposed")
    club.run(f"nsn-node root cancel {call} --key-file a.key --rpc $rpc")
    members.refuses(f"root approve {call} --key-file b.key", "no call")

    members.waits(bar)
    before = members.show()
    call = before["calls"][0]["id"]
    printed = follow(replacement[:-1], members.type_in)
    require(f"{call} lapses: bar the channel" in printed, printed)
    follow(replacement[-1:] + check, members.type_in)

    after = members.show()
    require(len(after["referees"]) == 1 and after["balance"] == before["balance"], f"{before} became {after}")
    members.refuses("channel bar $three --key-file c.key", "only root")

    upgrade(members)
    return [Result("finality", club.wait_for_finality(seconds=REPAIR_TIME), "s", at_most=FINALITY_TIME)]
