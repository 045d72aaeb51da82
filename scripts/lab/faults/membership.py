"""Named cases in which machines are lost, leave and join."""

import json
import os
import re
from pathlib import Path
from typing import Any

from laptop import follow, node_process, script_of, steps_of
from network import Lab, require
from results import Result
from sending import released_program

from faults.club import FINALITY_TIME, REPAIR_TIME, Club
from faults.films import Films
from faults.machine import DAY, Machine

# Sessions for which a machine is off. At 10 points for each, 31 would graylist a validator.
ABSENT_SESSIONS = 34


def lose_founder(club: Club) -> list[Result]:
    """Destroys the only boot node, and restarts all others together."""
    club.destroy(club.members[0])
    club.restart(club.members)
    return [Result("finality", club.wait_for_finality(), "s", at_most=FINALITY_TIME)]


def row(machine: Machine, witness: Machine) -> Any:
    """What the overview says about a machine, with the scores of its account."""
    status = witness.rpc("network_v1_status")
    node = next(it for it in status["nodes"] if it["peer_id"] == machine.peer_id())
    return node | status["accounts"][node["account"]]


def wait_for_stored_peers(club: Club) -> None:
    def has_all(machine: Machine) -> bool:
        stored = (machine.data / "overlay/peers.json").read_text()
        return all(str(it) in stored for it in club.members if it is not machine)

    club.wait("stored peers", lambda: all(map(has_all, club.members)))


def short(lab: Lab) -> list[Result]:
    """Blocks and a film outlive the founder and a restart."""
    club = Club(lab, session=10)
    club.run_together(club.found_first())
    films = Films(club)
    films.publish(2, club.members[0])
    club.wait_for_validators()

    wait_for_stored_peers(club)
    results = lose_founder(club)
    films.play_all()
    return results


def founder(lab: Lab) -> list[Result]:
    """The commands of docs/machines.md replace the lost founder, and can be repeated."""
    club = Club(lab)
    one, two, *_ = club.found()
    films = Films(club)
    for copies in (2, 2, 3):
        films.publish(copies, one)

    with films.watched():
        results = lose_founder(club)
        club.wait("the founder's absence", lambda: two.rpc("network_v1_status")["validators_down"] == 1)
        command = f"nsn-node network remove {two} --key-file two.key --key-file root.key --rpc {two.url}"
        require("only 2 of the future 3" in club.refusal(command), "a needed validator may leave")
        warned = club.run(f"nsn-node validator remove $two --print-call --rpc {two.url}")
        require("warning: finality needs" in warned, warned)

        add, remove = steps_of("machines.md")
        follow(add + remove, club.run)
        club.wait_for_validators()
        films.wait_for_copies()

    def state() -> object:
        nonces = [two.rpc("system_accountNextIndex", it) for it in club.run("echo $root $one $five").split()]
        return nonces, [node_process(it.host) for it in club.members]

    before = state()
    club.run(re.sub(r".*key generate.*", "", script_of(add + remove)))
    require(state() == before, "the repeated commands have signed a call, or restarted a node")

    club.wait_for_health()
    status = club.run("nsn-node network status --rpc $rpc")
    require(status.count(" validator, ") == 4 and "failure of 1" in status and "removed" in status, status)

    # The successor's vote is needed now.
    two.kill()
    club.wait_for_finality(club.members[1:])
    return results


def seats(lab: Lab) -> list[Result]:
    """Only root gives seats, a member can get one later, and a validator needs no other role."""
    club = Club(lab, session=10, grace=10, day=6)
    join_two, join_three, _ = club.found_first()
    one = club.members[0]
    leave = "nsn-node network remove 203.0.113.1 --key-file one.key --key-file root.key --rpc $rpc"
    require("no validator would remain" in club.refusal(leave), "the last validator may leave")

    invite, join = join_three.split("\n", 1)
    require("only root" in club.refusal(invite.replace("root.key", "one.key")), "any account gives seats")
    club.run(invite)
    require("has not approved" in club.refusal(join.replace("three.key", "four.key")), "a token confers a seat")
    require("one seat" in club.refusal(join.replace("three.key", "one.key")), "a second machine takes a seat")
    require(not list(lab.folder.glob("host3/nsn/chain.json")), "a refused command has set up a node")

    club.run(re.sub(r"--validator( \$two)?", "", join_two))
    club.run(join_two)
    club.members[1].roles += " --validator"
    plain = club.join("three", "--validator --region eu", one)
    club.wait_for_validators()
    club.wait_for_health()

    command = f"nsn-node network remove {plain.peer_id()[-6:]} --key-file three.key --rpc $rpc"
    require("only root" in club.refusal(command), "a seat ends without root")
    require(club.remove(plain)["needed"], "finality still needs the machine")
    club.wait("the end of the seat", lambda: not club.remove(plain)["needed"])
    club.destroy(plain)

    def balance() -> float:
        return float(club.run("nsn-node account balance --key-file two.key --rpc $rpc").split()[0])

    two = club.members[1]
    before = balance()
    club.wait("the end of the week", lambda: not club.remove(two)["bound"])
    require(not club.remove(two)["bound"], "the command cannot be repeated")
    require(round(balance() - before) == 11, "the deposits for the key and the room are not returned")
    club.destroy(two)
    return [Result("finality", club.wait_for_finality(), "s", at_most=FINALITY_TIME)]


def absence(lab: Lab) -> list[Result]:
    """A machine leaves an account that has another one, and a validator is off for a day."""
    session = 12
    club = Club(lab, session, grace=10)
    one, two, three, four = club.found()
    leaving = club.join("four", "--region eu --room 64GiB", two)
    films = Films(club)
    films.publish(3, one)

    # Auditors go on asking for a film that a super-node has announced.
    leaving.run("head -c 9999 /dev/urandom >own.bin && nsn-node content publish own.bin")
    club.wait("an audit", lambda: row(leaving, one)["audits"]["passed"])
    two.run(f"nsn-node content publish {leaving.host.folder}/own.bin")
    club.wait("the handover", lambda: not club.remove(leaving)["needed"])
    club.run(f"nsn-node storage claim --peer {leaving.peer_id()} --key-file four.key --rpc $rpc")
    club.destroy(leaving)
    films.wait_for_copies()

    two.kill()
    before = {it: row(it, one) for it in (two, four)}
    club.restart([one, three, four], seconds_later=DAY)
    club.wait_for_finality([one, three, four])
    last = one.best() + ABSENT_SESSIONS * session
    club.wait("the end of the absence", lambda: one.finalized() > last, 3 * ABSENT_SESSIONS * session)

    for machine in (two, leaving):
        audits = row(machine, one)["audits"]
        require(audits["total"] - audits["passed"] >= 10, f"{machine} was hardly missed: {audits}")
    require(row(two, one)["validator"] >= before[two]["validator"] - 10, f"charged twice: {row(two, one)}")
    loss = max(before[it]["seeder"] - row(it, one)["seeder"] for it in before)
    club.check_scores(one)
    films.play_all()

    two.start()
    club.wait_for_validators()
    club.wait_for_health()
    return [Result("loss", loss, "points", at_most=50)]


def addresses(lab: Lab) -> list[Result]:
    """Nodes find each other at unusual ports and proven addresses, and a hidden validator stays hidden."""
    club = Club(lab)
    _, two, three, hidden = club.found()
    named = two.rpc("system_unstable_networkState")["externalAddresses"]
    require(any(it.startswith(f"/ip4/{two}/tcp/30333") for it in named), f"the block network knows only {named}")

    for machine in (two, three):
        machine.run("sed -i /^public_addrs/d nsn/nsn.toml")
    two.set_options("--port 30444")
    three.set_options("--listen-addr /ip4/0.0.0.0/tcp/30555/ws --network-backend libp2p")
    hidden.set_options(f"--reserved-only --reserved-nodes /ip4/{two}/tcp/30444/p2p/{two.peer_id()}")
    wait_for_stored_peers(club)
    results = lose_founder(club)

    require([it["peerId"] for it in hidden.rpc("system_peers")] == [two.peer_id()], "it has an unreserved peer")
    require(not hidden.rpc("system_unstable_networkState")["externalAddresses"], "it names an address")
    require(str(hidden) not in json.dumps(three.rpc("system_unstable_networkState")), "its address has spread")
    require(not two.rpc("system_reservedPeers") + three.rpc("system_reservedPeers"), "a peer was reserved")
    return results


def released(lab: Lab) -> list[Result]:
    """A network that 622e5927 has founded gets new validators, and keeps an old node after its founder is lost."""
    old = released_program("622e5927")
    club = Club(lab)
    for machine in (club.spares[0], club.spares[2]):
        (machine.host.folder / "profile").write_text(f"PATH={Path(old).parent}:$PATH\n")
    join_two, _, join_four = club.found_first()

    old_token = re.sub(r"--validator( \$two)?", "", join_two).replace("nsn-node", old, 1)
    club.run(old_token)
    one, two = club.members
    club.join("three", "--region eu --room 64GiB --relay", two)
    films = Films(club)
    films.publish(3, one)
    require("chain upgrade" in club.refusal(join_two.splitlines()[0]), "the old runtime is not named")

    chain = json.loads(lab.router.run(os.environ["NSN_NODE"], "export-chain-spec", "--chain", "dev", "--raw"))
    code = chain["genesis"]["raw"]["top"]["0x" + b":code".hex()]
    (one.host.folder / "new.wasm").write_bytes(bytes.fromhex(code[2:]))
    one.run(f"nsn-node chain upgrade new.wasm --key-file {club.laptop.host.folder}/root.key")
    club.wait_for_finality(seconds=REPAIR_TIME)

    club.run_together([join_two, join_four])
    two.roles += " --validator"
    club.join("five", "--validator --region eu --room 64GiB", two)
    club.wait_for_validators()
    films.publish(2, two)

    results = lose_founder(club)
    club.remove(one)
    club.wait_for_validators()
    films.wait_for_copies()
    films.play_all()
    club.wait_for_health()
    return results
