"""The cases of the fault test, by their names in scripts/lab.sh line."""

import random
import re
from functools import partial

from results import Case

from faults import leaving, losses, membership, schedule, shared_root, sources, upgrade

# Number of seeds that `faults.new` draws.
NEW_SEEDS = 10

NAMED: dict[str, Case] = {
    "faults.absence": membership.absence,
    "faults.founder": membership.founder,
    "faults.released": membership.released,
    "faults.upgrade_released": upgrade.run,
    "faults.seats": membership.seats,
    "faults.shared_root": shared_root.run,
    "faults.addresses": membership.addresses,
    "faults.short": membership.short,
    "faults.halted": sources.halted,
    "faults.silent_holder": sources.silent_holder,
    "faults.last_copy": sources.last_copy,
    "faults.cut_off": sources.cut_off,
    "faults.prefetch": sources.prefetch,
    "faults.leaving": leaving.run,
    "faults.losses": losses.losses,
    # Schedules that seeds have found.
    "faults.empty_voter": partial(schedule.run, "destroy:1+wipe:3"),
    "faults.corrected_clock": partial(schedule.run, "fast_clock:3,kill:3"),
}


def generate(name: str) -> dict[str, Case]:
    """The cases `faults.new`, `faults.seed.N` and `faults.plan.SCHEDULE`; none for another name."""
    if name == "faults.new":
        return {f"faults.seed.{it}": partial(schedule.run_seed, it) for it in random.sample(range(10**6), NEW_SEEDS)}
    if seed := re.fullmatch(r"faults\.seed\.(\d+)", name):
        return {name: partial(schedule.run_seed, int(seed[1]))}
    if plan := re.fullmatch(r"faults\.plan\.(.+)", name):
        return {name: partial(schedule.run, plan[1])}
    return {}
