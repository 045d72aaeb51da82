"""Named cases in which a film is hard to find, or the chain has halted."""

import json
import time
from contextlib import contextmanager
from http import HTTPStatus

from network import Lab, require
from programs import curl
from results import Result

from faults.club import REPAIR_TIME, Club
from faults.films import Films
from faults.kinds import fast_clock, severed, small_disk


def halted(lab: Lab) -> list[Result]:
    """Nodes that restart on a halted chain name the halt, and repair a lost disk."""
    club = Club(lab)
    one, two, three, four = club.found()
    films = Films(club)
    film = films.publish(3, one)

    for machine in club.members:
        machine.kill()
    two.erase_films()
    for machine in (two, three):
        machine.run("mv nsn/options nsn/options.validator")
    club.restart([two, three], seconds_later=11 * 60)
    began = time.monotonic()
    club.wait("the overview", lambda: three.rpc("network_v1_status"))
    club.wait("the pages", lambda: curl(club.laptop.host, three.url).status == HTTPStatus.OK)

    def names_the_loss() -> bool:
        status = club.run(f"nsn-node network status --rpc {three.url} 2>errors && echo passed || head -1 errors")
        page = curl(club.laptop.host, f"{three.url}/network").text
        assert "has halted" in status.splitlines()[-1] and "tolerates" not in status, status
        assert "none at risk" not in page and "has halted" in page.partition('class="tiles"')[0], "the page hides it"
        return "1 film lacks copies" in status

    club.wait("the count of copies", names_the_loss)
    club.wait("the repair", lambda: two in films.holders(film))
    took = time.monotonic() - began
    halt = json.loads(club.refusal(f"nsn-node network status --json --rpc {two.url} 2>/dev/null"))["halt"]
    require(halt["finalized"] == two.finalized() and not halt["has_new_blocks"], f"the chain moves: {halt}")
    films.play(film, three)

    for machine in (two, three):
        machine.run("mv nsn/options.validator nsn/options")
    club.restart([one, two, three, four])
    club.wait_for_finality()
    club.wait("a clean status", lambda: club.run("nsn-node network status --rpc $rpc").startswith("REGION"))
    return [Result("repair", took, "s", at_most=REPAIR_TIME)]


def silent_holder(lab: Lab) -> list[Result]:
    """A film gets 502 while its last holder is off, and 404 only once all holders lack it."""
    club = Club(lab)
    one, two, three, relay = club.found()
    films = Films(club)
    film = films.publish(3, one)

    for machine in club.members:
        machine.kill()
    for machine in (two, three, relay):
        machine.erase_films()
        machine.start()
    club.wait_for_finality([two, three, relay])
    require(films.read(film, relay) == HTTPStatus.BAD_GATEWAY, "a film on a silent disk is not unknown")
    page = curl(club.laptop.host, f"{relay.url}/watch/{film}", "-m60").text
    require("cannot be reached" in page, "the page names another reason")

    one.start()
    took = club.wait("the film", films.play_all)

    for machine in club.members:
        machine.kill()
        machine.erase_films()
    club.restart(club.members)
    club.wait("404 for the lost film", lambda: films.read(film, relay) == HTTPStatus.NOT_FOUND)
    return [Result("return", took, "s", at_most=REPAIR_TIME)]


def last_copy(lab: Lab) -> list[Result]:
    """Storage nodes that have all lost a film get it from a cache, and `storage_full` ends with its cause."""
    club = Club(lab)
    one, two, three, relay = club.found()
    films = Films(club)
    film = films.publish(3, one)
    films.play(film, relay)
    club.wait("the cached copy", lambda: film.is_among(relay.blobs("relay")))

    for machine in (one, two, three):
        machine.kill()
        machine.erase_films()
    club.restart([one, two, three])
    took = films.wait_for_copies()

    with contextmanager(small_disk)(club, two):
        club.wait("storage_full", lambda: "storage_full" in str(two.rpc("node_v1_problems")))
    films.wait_for_copies()
    club.wait_for_health()
    return [Result("repair", took, "s", at_most=REPAIR_TIME)]


def cut_off(lab: Lab) -> list[Result]:
    """Viewers get their film from a relay that reaches no other server, or whose clock is wrong."""
    club = Club(lab)
    one, _, _, relay = club.found()
    films = Films(club)
    film = films.publish(3, one)

    def checks() -> dict[str, int]:
        nodes = relay.rpc("network_v1_status")["nodes"]
        return dict(next(it for it in nodes if it["is_partner"])["https_checks"])

    def wants_viewers() -> bool:
        return "nsn-load: 255" not in club.laptop.host.run("curl", "-sfI", "-m10", f"{relay.url}/health")

    club.wait("a check of the partner", lambda: checks()["passed"])
    with severed(club, relay, club.members):
        films.play(film, relay)
        club.wait("failed checks", lambda: checks()["total"] - checks()["passed"] >= 3)
        began = time.monotonic()
        films.play(film, relay)
        took = time.monotonic() - began
        club.wait("the full load in /health", lambda: not wants_viewers())
    club.wait("the true load in /health", wants_viewers)

    with contextmanager(fast_clock)(club, relay):
        club.wait("the film with a fast clock", films.play_all)
    return [Result("redirect", took, "s", at_most=20)]


def prefetch(lab: Lab) -> list[Result]:
    """A relay prefetches announced films at once, before the directory lists them."""
    club = Club(lab, session=10)
    club.found_first()
    origin = club.members[0]
    relay = club.join("two", "--region eu --relay", origin)

    def publish() -> float:
        origin.run("head -c 9999 /dev/urandom >own.bin && nsn-node content publish own.bin")
        data = (origin.host.folder / "own.bin").read_bytes()
        return club.wait("the prefetch", lambda: data in relay.blobs("relay"), 30)

    return [Result("slowest", max(publish() for _ in range(10)), "s", at_most=4)]
