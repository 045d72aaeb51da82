"""The kinds of faults. Each lasts until its `yield` returns; what follows is the operator's repair."""

import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from faults.club import Club
from faults.machine import DAY, HOUR, Machine, set_clock


@contextmanager
def severed(club: Club, machine: Machine, others: list[Machine]) -> Iterator[None]:
    rules = [f"from {a} to {b} blackhole" for it in others for a, b in ((machine, it), (it, machine)) if a is not b]
    # The priority tells the rules of two faults apart.
    priority = club.members.index(machine) + 100
    for rule in rules:
        club.lab.router.ip(f"rule add priority {priority} {rule}")
    yield
    for rule in rules:
        club.lab.router.ip(f"rule delete priority {priority} {rule}")


def kill(club: Club, machine: Machine) -> Iterator[None]:
    machine.kill()
    yield
    machine.start()


def pause(club: Club, machine: Machine) -> Iterator[None]:
    machine.send_signal(signal.SIGSTOP)
    yield
    machine.send_signal(signal.SIGCONT)


def partition(club: Club, machine: Machine) -> Iterator[None]:
    """Only viewers and publishers reach it."""
    with severed(club, machine, club.members):
        yield


def one_route(club: Club, machine: Machine) -> Iterator[None]:
    """It reaches all servers but one."""
    with severed(club, machine, [it for it in club.members if it is not machine][:1]):
        yield


def blackout(club: Club, machine: Machine) -> Iterator[None]:
    """All machines that run lose power together."""
    club.restart([it for it in club.members if it.is_running()])
    yield


def next_day(club: Club, machine: Machine) -> Iterator[None]:
    """Like a blackout that lasts a day, after which all provider and service records have expired."""
    club.restart([it for it in club.members if it.is_running()], seconds_later=DAY + HOUR)
    yield


def small_disk(club: Club, machine: Machine) -> Iterator[None]:
    """Its films are lost, and the new disk has no room for them."""
    machine.kill()
    machine.erase_films()
    machine.resize_disk("100M")
    machine.start()
    yield
    machine.resize_disk()


def full_disk(club: Club, machine: Machine) -> Iterator[None]:
    machine.resize_disk(shutil.disk_usage(machine.data / "shards").used + 4096)
    yield
    machine.resize_disk()


def fast_clock(club: Club, machine: Machine) -> Iterator[None]:
    """It boots with a clock that is an hour fast, which is set right while it runs."""
    machine.kill()
    set_clock(machine.host, club.offset + HOUR)
    machine.start()
    yield
    set_clock(machine.host, club.offset)


def wipe(club: Club, machine: Machine) -> Iterator[None]:
    machine.kill()
    machine.erase()
    machine.start()
    yield


def take_snapshot(machine: Machine) -> None:
    """Copies the base path without the keystore, whose record of votes must stay current (docs/validator.md)."""
    machine.send_signal(signal.SIGSTOP)
    machine.run("cp -a nsn/data snapshot && rm -r snapshot/chains/club/keystore")
    machine.send_signal(signal.SIGCONT)


def restore(club: Club, machine: Machine) -> Iterator[None]:
    """It returns to its snapshot."""
    machine.kill()
    machine.erase()
    machine.run("cp -a snapshot/. nsn/data")
    machine.start()
    yield


def flip(club: Club, machine: Machine) -> Iterator[None]:
    """A bit changes in each stored file. The restart brings the daily check forward."""
    for path in machine.blob_files("shards"):
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
    yield
    club.restart([machine])


def add_successor(club: Club, machine: Machine, account: str) -> None:
    club.wait_for_finality()
    inviter = next(it for it in reversed(club.members) if it is not machine)
    club.join(account, "--validator " + machine.roles.replace("--validator", ""), inviter)


def destroy(club: Club, machine: Machine) -> Iterator[None]:
    """It is lost for good. A machine of a new account takes its place."""
    club.destroy(machine)
    yield
    add_successor(club, machine, f"{machine.account}_next")
    club.remove(machine)


def rebuild(club: Club, machine: Machine) -> Iterator[None]:
    """It is lost for good. A new machine takes over its account and seat."""
    club.destroy(machine)
    yield
    add_successor(club, machine, machine.account)
    club.wait("the removal", lambda: club.remove(machine))


def leave(club: Club, machine: Machine) -> Iterator[None]:
    """It is replaced as docs/machines.md says, and the other fault strikes while it hands over."""
    add_successor(club, machine, f"{machine.account}_next")
    club.remove(machine)
    yield
    club.switch_off_when_allowed(machine)


@dataclass(frozen=True)
class Kind:
    strike: Callable[[Club, Machine], Iterator[None]]
    # The numbers in the manual of the servers that it can strike.
    victims: tuple[int, ...] = (1, 2, 3, 4)
    is_for_good: bool = False
    # Whether its victim goes on voting.
    is_mild: bool = False
    # Whether it restarts all machines, so that it needs no victim.
    is_global: bool = False
    # Whether no other server can reach its victim.
    is_outage: bool = False


STORES = (1, 2, 3)
KINDS = {
    kind.strike.__name__: kind
    for kind in (
        Kind(kill, is_outage=True),
        Kind(pause, is_outage=True),
        Kind(partition, is_outage=True),
        Kind(one_route, is_mild=True),
        Kind(blackout, is_global=True),
        Kind(next_day, is_global=True),
        Kind(small_disk, STORES, is_mild=True),
        Kind(full_disk, STORES, is_mild=True),
        Kind(fast_clock),
        Kind(wipe),
        Kind(restore),
        Kind(flip, STORES, is_mild=True),
        Kind(destroy, is_for_good=True),
        Kind(rebuild, is_for_good=True),
        Kind(leave, is_for_good=True, is_mild=True),
    )
}
