"""A machine with the only copies of two uploads leaves, while reboots, uploads and lost files disturb that."""

import json
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from network import Lab, require
from results import Result

from faults.club import Club
from faults.films import Film, Films
from faults.machine import Machine

SHARDS = 3

# Longest time from the command's permission until the machine is switched off, in seconds.
MAX_DELAY = 15


def check_named(club: Club, machine: Machine, films: list[Film]) -> None:
    """Waits until the command names exactly these films. It must never let the machine go meanwhile."""

    def names_them() -> bool:
        answer = club.remove(machine)
        # Not `require`, since the wait would try again.
        assert answer["needed"], f"{machine} may be switched off with the only copies of {films}"
        return {it["content_id"] for it in answer["only_copies"] or []} == {it.id for it in films}

    club.wait("the names of the uploads", names_them)


def reboot(club: Club, machine: Machine) -> None:
    """Keeps the machine off until the others count it as lost."""
    witness = next(it for it in club.members if it is not machine)
    peer = machine.peer_id()
    machine.kill()

    def is_lost() -> bool:
        return any(it["peer_id"] == peer and it["is_removed"] for it in witness.rpc("network_v1_status")["nodes"])

    club.wait("the absence", is_lost)
    answer = club.remove(machine)
    require(answer["needed"] and answer["only_copies"] is None, f"silence counts as an answer: {answer}")
    machine.start()
    club.wait("the front", lambda: club.run(f"curl -fs {machine.url}/health"))


def check_refusal(club: Club, machine: Machine, token: str) -> None:
    curl = f"curl -sS --http1.1 --oauth2-bearer {token}"
    printed = club.run(f"echo late >late.bin; {curl} -T late.bin {machine.url}/v1/uploads/")
    require("is leaving" in printed, f"a leaving machine has taken an upload: {printed}")


def publish_damaged(club: Club, film: Film, node: Machine, chance: random.Random) -> None:
    """Publishes a film on one node, and deletes one of its shards there before anything reads it."""
    (node.host.folder / "film.bin").write_bytes(film.data)
    require(node.run("nsn-node content publish film.bin --json").count(film.id) > 0, "the film has another id there")

    shards = film.blobs - {film.manifest}
    lost = chance.choice([it for it in node.blob_files("shards") if it.read_bytes() in shards])
    lost.unlink()
    club.log(f"{node} has lost {lost.name}")


@contextmanager
def leaving_uploads(club: Club, films: Films, chance: random.Random) -> Iterator[None]:
    """The machine is leaving meanwhile. Afterwards one film is registered, and the other published on another node."""
    relay = next(it for it in club.members if it.is_relay)
    machine = club.join("uploads", "--region eu --uploads 1GiB", relay)
    registered, moved = (films.upload(machine, SHARDS) for _ in range(2))
    token = json.loads(machine.run("nsn-node upload invite late --json"))["token"]
    fetch = f"curl -fso /dev/null {relay.url}/v1/content/{registered}; echo ok"
    club.wait("the upload in a cache", lambda: club.run(fetch))

    check_named(club, machine, [registered, moved])
    yield
    disturbances = [lambda: reboot(club, machine), lambda: check_refusal(club, machine, token)]
    for disturb in chance.sample(disturbances, len(disturbances)):
        disturb()
        check_named(club, machine, [registered, moved])

    require(films.send(registered.data, 2, club.members[0]) == registered.id, "the registered upload has another id")
    publish_damaged(club, moved, chance.choice([it for it in club.members if it.is_storage]), chance)

    def linger() -> None:
        time.sleep(chance.uniform(0, MAX_DELAY))
        check_refusal(club, machine, token)

    club.switch_off_when_allowed(machine, linger)
    films.all.append(replace(registered, copies=2))
    club.wait("all films at all relays", films.play_all)

    def plays() -> bool:
        # The last round may have replaced the first relay.
        films.play(moved, next(it for it in club.members if it.is_relay))
        return True

    club.wait("the moved film", plays)


def run(lab: Lab) -> list[Result]:
    """The same without other faults."""
    club = Club(lab)
    club.found()
    films = Films(club)
    with leaving_uploads(club, films, random.Random()):
        pass
    return [Result("finality", club.wait_for_finality(), "s")]
