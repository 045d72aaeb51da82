"""Compares what command, page, `doctor` and the alert's metric say about copies with the disks."""

import json
import re
import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from network import Failed, require

from faults.films import Film, Films
from faults.machine import Machine

# Seconds after a loss within which all reports agree with the disks, or say "unknown".
REPORT_TIME = 90

# Seconds between two comparisons.
PAUSE = 2


@dataclass(frozen=True)
class Report:
    lacking: int
    # Whether it admits that further films may lack copies. Only compared while it names none.
    is_unknown: bool


def report(lacking: int, is_unknown: bool) -> Report:
    return Report(lacking, is_unknown and lacking == 0)


def of_text(text: str) -> Report:
    found = re.search(r"(\d+) films? lacks? copies", text)
    return report(int(found[1]) if found else 0, bool(re.search("lack copies (is )?unknown", text)))


def read_reports(observer: Machine) -> dict[str, Report]:
    status = observer.run("nsn-node network status 2>/dev/null; echo $?")
    require(not of_text(status).lacking or status.endswith("\n1\n"), f"{observer} names a loss with status 0")
    page = re.sub("<[^>]*>", "", observer.run(f"curl -fsk -m10 {observer.url}/network"))
    doctor = observer.run("nsn-node doctor --json || true")
    metrics = dict(re.findall(r"^nsn_network_(\w+)\S* (\d+)$", observer.run("curl -fs 127.0.0.1:9615/metrics"), re.M))

    alert = report(int(metrics["contents_lacking_copies"]), metrics["copies_unknown"] == "1")
    return {"command": of_text(status), "page": of_text(page), "doctor": of_text(doctor), "alert": alert}


def read_blobs(machine: Machine) -> None:
    """Reads each stored blob, so that the node finds all damage. A film's response would end at the first."""
    names = ",".join(path.name for path in machine.blob_files("shards"))
    machine.run(f"curl -sk -m5 '{machine.url}/v1/shard/{{{names}}}' >/dev/null; true")


class Comparison:
    """The copies of `stopped` machines must not count. Those of `impaired` ones may or may not."""

    def __init__(self, films: Films, stopped: Collection[Machine] = (), impaired: Collection[Machine] = ()) -> None:
        self.films = films
        self.published = list(films.all)
        self.stopped = stopped
        self.impaired = impaired

    def check_film(self, film: Film, overview: Any, observer: Machine) -> None:
        holders = [it for it in self.films.holders(film) if it not in self.stopped]
        paused = {node["last_url"] for node in overview["nodes"] if node["state"] == "paused"}
        certain = [it for it in holders if it not in self.impaired and it.url not in paused]

        listed = {it["content_id"]: it["available"] for it in overview["missing_copies"]["worst"]}
        counted = listed.get(film.id, film.copies)
        is_right = min(len(certain), film.copies) <= counted <= len(holders)
        require(is_right, f"{observer} counts {counted} copies of {film}, which {holders} have")

    def check(self, observer: Machine, accepts_unknown: bool) -> None:
        overview = observer.rpc("network_v1_status")
        missing = overview["missing_copies"]
        if missing["is_incomplete"]:
            require(accepts_unknown, f"{observer} does not know: {json.dumps(missing)}")
            self.films.club.log(f"{observer} says unknown: {json.dumps(missing)}")
        else:
            for film in self.published:
                self.check_film(film, overview, observer)

        reports = read_reports(observer)
        expected = report(missing["count"], missing["is_incomplete"])
        require(set(reports.values()) == {expected}, f"{observer} has {expected}, but says {reports}")

    def wait(self, may_stay_unknown: bool = False) -> float:
        """Waits until each sound machine has agreed, and returns the seconds. "Unknown" counts only at the end."""
        began = time.monotonic()
        club = self.films.club
        waiting = [it for it in club.members if it not in self.stopped and it not in self.impaired]

        while waiting:
            is_last = time.monotonic() - began + PAUSE >= REPORT_TIME
            try:
                self.check(waiting[0], accepts_unknown=may_stay_unknown and is_last)
                del waiting[0]
            except Failed:
                if is_last:
                    raise
                time.sleep(PAUSE)

        took = time.monotonic() - began
        club.log(f"reports agree with the disks: {took:.0f} s")
        return took
