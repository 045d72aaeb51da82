"""Tests nodes with domain names, behind filters, and behind odd routers.

Run by `scripts/natlab.sh reach`. Each case of `reach_cases` has a site with its name. Three run at a time.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor

from lab import Lab, say
from matrix import Failed, stop, world_of
from reach_cases import filters, names, routers
from reach_cases.scene import Scene

GROUPS = {"names": names.CASES, "filters": filters.CASES, "routers": routers.CASES}
CASES = {name: case for group in GROUPS.values() for name, case in group.items()}
PARALLEL = 3


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/natlab.sh reach", add_help=False)
    parser.add_argument("cases", nargs="*", metavar="CASE", default=list(GROUPS))
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args(arguments)
    options.cases = list(dict.fromkeys(name for given in options.cases for name in GROUPS.get(given, [given])))
    for name in options.cases:
        if name not in CASES:
            parser.error(f"{name} is none of: {' '.join([*GROUPS, *CASES])}")
    return options


def has_passed(scene: Scene, name: str) -> bool:
    try:
        print(f"{name}: {CASES[name].run(scene, name)}", flush=True)
    except Failed as failure:
        say(f"FAILED: {name}: {failure}")
        return False
    finally:
        scene.stop_site(name)
    return True


def main() -> None:
    if sys.argv[1:2] == ["--check"]:
        cases = {name: CASES[name] for name in parse(sys.argv[2:]).cases}
        more = [site for case in cases.values() for site in case.more_sites]
        print("dc=dual_stack", *(f"{name}={case.kind}" for name, case in cases.items()), *more)
        return

    options = parse(sys.argv[3:])
    # Without STUN servers, as by default.
    with world_of(Lab(sys.argv[1], sys.argv[2]), options.keep, turn=False, stun=()) as world:
        scene = Scene(world)
        with ThreadPoolExecutor(PARALLEL) as pool:
            results = list(pool.map(lambda name: has_passed(scene, name), options.cases))
        stop(scene.nodes)
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
