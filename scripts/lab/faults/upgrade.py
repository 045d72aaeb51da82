"""A network of the last release follows docs/upgrading.md while a film plays and an application sends messages."""

import os
import re
import signal
import textwrap
import time
from pathlib import Path

from laptop import follow, steps_of
from network import Lab, require
from programs import REPOSITORY, Browser, make_video
from results import Result
from sending import RELEASES, released_program

from faults.application import Application
from faults.club import REPAIR_TIME, Club
from faults.films import Films
from faults.machine import Machine

# Length of the film in seconds, which is more than the upgrade takes.
FILM_SECONDS = 900

# Bytes that the upgraded relays must send. They show that the viewer does not only play from its buffer.
MIN_SERVED = 2_000_000

# Seconds for a script that may have to compile the runtime.
BUILD_TIME = 1800


def runtime_commands() -> list[str]:
    """The commands in the manual's section on the runtime."""
    section = (REPOSITORY / "docs/upgrading.md").read_text().split("\n## The runtime\n")[1].split("\n## ")[0]
    blocks = re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)
    return [line for block in blocks for line in textwrap.dedent(block).splitlines()]


def spec_version() -> int:
    """The version of today's runtime."""
    source = (REPOSITORY / "runtime/src/lib.rs").read_text()
    return int(re.findall(r"^ *spec_version: (\d+),", source, re.MULTILINE)[0])


def run_script(machine: Machine, command: str) -> None:
    """Runs a script of the repository in the machine's folder."""
    script, *arguments = command.split()
    machine.host.run(str(REPOSITORY / script), *arguments, seconds=BUILD_TIME)


def link_program(folder: Path, program: str) -> None:
    (folder / "nsn-node").unlink(missing_ok=True)
    (folder / "nsn-node").symlink_to(program)


def stop(club: Club, machine: Machine) -> None:
    machine.send_signal(signal.SIGTERM)
    club.wait(f"the stop of {machine}", lambda: not machine.is_running())


def start(club: Club, machine: Machine) -> None:
    """Starts a node, and waits until the next validator may stop."""
    machine.start()
    club.wait_for_finality(seconds=REPAIR_TIME)
    club.wait_for_validators()


def replace_program(club: Club, machine: Machine, old: str) -> None:
    version = machine.rpc("system_version")
    stop(club, machine)

    script = machine.host.folder / "nsn/start"
    script.write_text(script.read_text().replace(os.path.realpath(old), os.environ["NSN_NODE"]))
    start(club, machine)
    require(machine.rpc("system_version") != version, f"{machine} still runs {version}")


def run(lab: Lab) -> list[Result]:
    """Replaces the program on each of the four servers, and then the runtime."""
    old = released_program(RELEASES[-1])
    club = Club(lab)
    build, submit = runtime_commands()
    run_script(club.spares[0], build)

    link_program(club.laptop.programs, old)
    one, _, relay, partner = club.found()
    films = Films(club)
    films.publish(3, one, shards=3)

    file = make_video(lab, FILM_SECONDS)
    video = club.run(f"nsn-node content publish {file} --key-file one.key --rpc {one.url}").split()[-1]
    browser = Browser(lab.host(), f"{relay.url}/watch/{video}")
    browser.wait_playing()
    application = Application(club.members)
    began = time.time()

    link_program(club.laptop.programs, os.environ["NSN_NODE"])
    for machine in club.members:
        replace_program(club, machine, old)

    # The last release has today's runtime until that first changes.
    if one.rpc("state_getRuntimeVersion")["specVersion"] < spec_version():
        one.run(submit.replace("root.key", f"{club.laptop.host.folder}/root.key"))
    club.wait_for_finality(seconds=REPAIR_TIME)
    for machine in club.members:
        follow(steps_of("upgrading.md")[0], machine.run)

    def served() -> int:
        return sum(it.rpc("relay_v1_status")["bytes_served"] for it in (relay, partner))

    before = served()
    club.wait("the film from an upgraded relay", lambda: served() - before > MIN_SERVED)
    browser.wait_playing()
    stall = browser.longest_stall(began)
    messages = application.finish()

    films.publish(3, one)
    films.play_all()
    club.wait_for_health()
    jump = browser.largest_jump()
    return [Result("stall", stall, "s", at_most=5), Result("jump", jump, "s of film", at_most=1), *messages]
