"""Schedules: rounds of two faults at a time, written like `kill:2+wipe:3,destroy:1+blackout:4`."""

import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass

from network import Lab, require
from results import Result

from faults.club import Club
from faults.films import Films
from faults.kinds import KINDS, Kind, take_snapshot
from faults.leaving import leaving_uploads
from faults.machine import Machine
from faults.reports import Comparison, read_blobs

ROUNDS = 3

# Shards of the longer films.
SHARDS = 3

# Seconds that two faults last at least.
HOLD = 30

# Blocks for which a storage node serves after it has stopped. A machine that leaves waits this long.
GRACE = 120


@dataclass(frozen=True)
class Fault:
    name: str
    # The number of a server in the manual, which its successor inherits.
    server: int

    @property
    def kind(self) -> Kind:
        return KINDS[self.name]

    def __str__(self) -> str:
        return f"{self.name}:{self.server}"


def draw(seed: int) -> str:
    """The schedule of a seed. At least one of its faults is for good."""
    chance = random.Random(seed)
    lasting = [name for name, kind in KINDS.items() if kind.is_for_good]
    passing = [name for name in KINDS if name not in lasting]

    def pair(first_names: list[str]) -> str:
        while True:
            names = (chance.choice(first_names), chance.choice(passing))
            first, second = (Fault(name, chance.choice(KINDS[name].victims)) for name in names)
            if first.server != second.server and not first.kind.is_global:
                return f"{first}+{second}"

    rounds = [pair(lasting), *(pair(list(KINDS)) for _ in range(ROUNDS - 1))]
    chance.shuffle(rounds)
    return ",".join(rounds)


def parse(schedule: str) -> list[list[Fault]]:
    def fault(text: str) -> Fault:
        name, _, server = text.partition(":")
        is_known = name in KINDS and server in map(str, KINDS[name].victims)
        require(is_known, f"{text!r} is no fault: write KIND:SERVER with one of {', '.join(KINDS)}")
        return Fault(name, int(server))

    return [[fault(text) for text in part.split("+")] for part in schedule.split(",")]


def check_service(club: Club, films: Films, faults: dict[Fault, Machine]) -> None:
    """Checks what the machines without a fault owe their users while the faults last."""
    sound = [it for it in club.members if it not in faults.values()]
    for relay in (it for it in sound if it.is_relay):
        for film in films.all:
            if set(films.holders(film)) & set(sound):
                films.play(film, relay)

    is_quorate = sum(not fault.kind.is_mild for fault in faults) <= 1
    if is_quorate:
        club.wait_for_finality(sound)
    if is_quorate and sum(it.is_storage for it in sound) >= 2:
        film = films.publish(2, sound[0])
        for relay in (it for it in sound if it.is_relay):
            films.play(film, relay)


def check_reports(films: Films, faults: dict[Fault, Machine]) -> None:
    """Checks that the machines without a fault report the copies that the disks have."""
    for fault, machine in faults.items():
        if fault.name == "flip":
            read_blobs(machine)

    stopped = [machine for fault, machine in faults.items() if fault.kind.is_outage]
    Comparison(films, stopped, faults.values()).wait(may_stay_unknown=True)


def live_through(club: Club, films: Films, faults: dict[Fault, Machine]) -> None:
    """One round: the faults strike and are repaired in reverse order, and the network has to heal."""
    with ExitStack() as repairs:
        for fault, machine in faults.items():
            club.log(f"{fault} strikes {machine}")
            repairs.enter_context(contextmanager(fault.kind.strike)(club, machine))
        surviving = list(filter(films.exists, films.all))
        ends = time.monotonic() + HOLD

        local = {fault: machine for fault, machine in faults.items() if not fault.kind.is_global}
        with ThreadPoolExecutor() as threads:
            reports = threads.submit(check_reports, films, local)
            if local != faults:
                club.wait_for_finality([it for it in club.members if it not in local.values()])
            check_service(club, films, local)
            reports.result()
        time.sleep(max(0, ends - time.monotonic()))
        club.log("repairing")

    club.wait_for_finality()
    club.wait_for_validators()
    films.wait_for_copies(surviving)
    club.wait("all films at all relays", films.play_all)

    for film in [it for it in films.all if not films.exists(it)]:
        films.publish_again(film, club.members[0])
    club.wait_for_health()
    Comparison(films).wait()


def run(schedule: str, lab: Lab) -> list[Result]:
    rounds = parse(schedule)
    club = Club(lab, grace=GRACE)
    servers = dict(enumerate(club.found(), 1))
    restored = {fault.server for faults in rounds for fault in faults if fault.name == "restore"}
    films = Films(club)
    films.publish(3, servers[1], SHARDS)

    with films.watched():
        for faults in rounds:
            for machine in (servers[it] for it in restored if not (servers[it].host.folder / "snapshot").exists()):
                take_snapshot(machine)
            for copies, shards in ((2, SHARDS), (3, 1)):
                film = films.publish(copies, club.members[-1], shards)
                for relay in (it for it in club.members if it.is_relay):
                    films.play(film, relay)

            with leaving_uploads(club, films, random.Random(schedule)) if faults is rounds[-1] else nullcontext():
                live_through(club, films, {fault: servers[fault.server] for fault in faults})
            servers |= {fault.server: club.members[-1] for fault in faults if fault.kind.is_for_good}

    counts: dict[str, float] = {"films": len(films.all), "reads": films.reads}
    return [Result("survived", sum(map(len, rounds)), "faults", at_least=1, detail=counts)]


def run_seed(seed: int, lab: Lab) -> list[Result]:
    schedule = draw(seed)
    print(f"faults.seed.{seed} is faults.plan.{schedule}", file=sys.stderr, flush=True)
    return run(schedule, lab)
