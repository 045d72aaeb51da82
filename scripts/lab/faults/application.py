"""An application that sends and reads gossip at each machine, while the machines restart."""

import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count

from network import Failed
from results import Result

from faults.machine import Machine

TOPIC = "tasks"

# Seconds between two messages of a machine.
PAUSE = 0.25

# Seconds after a message within which a reader without it must see a gap. It is the lifetime of a message.
TOLD_WITHIN = 120

# Seconds in which the last messages can arrive.
LAST_DELAY = 15


@dataclass
class Part:
    """The application's part on one machine. Times are monotonic."""

    machine: Machine
    position: str | None = None
    # The payloads that the node has accepted, with their times.
    sent: dict[str, float] = field(default_factory=dict)
    received: set[str] = field(default_factory=set)
    gaps: list[float] = field(default_factory=list)

    def send(self, number: int) -> None:
        payload = "0x" + f"{self.machine} {number}".encode().hex()
        self.machine.rpc("p2p_v1_publish", TOPIC, payload)
        self.sent[payload] = time.monotonic()

    def read(self) -> None:
        page = self.machine.rpc("p2p_v1_messages", TOPIC, {"after": self.position, "own": True})
        self.position = page["next"]
        self.received.update(message["payload"] for message in page["messages"])
        if page["gap"]:
            self.gaps.append(time.monotonic())

    def was_told(self, sent_at: float) -> bool:
        return any(sent_at <= gap <= sent_at + TOLD_WITHIN for gap in self.gaps)


class Application:
    def __init__(self, machines: list[Machine]) -> None:
        self.parts = [Part(machine) for machine in machines]
        self.is_sending = True
        self.is_reading = True
        for part in self.parts:
            part.read()
        self.threads = [threading.Thread(target=self.run, args=[part], daemon=True) for part in self.parts]
        for thread in self.threads:
            thread.start()

    def run(self, part: Part) -> None:
        """Calls fail while the node restarts."""
        numbers = count()
        while self.is_reading:
            if self.is_sending:
                with suppress(Failed):
                    part.send(next(numbers))
            with suppress(Failed):
                part.read()
            time.sleep(PAUSE)

    def finish(self) -> list[Result]:
        self.is_sending = False
        time.sleep(LAST_DELAY)
        self.is_reading = False
        for thread in self.threads:
            thread.join()

        sent = {payload: at for part in self.parts for payload, at in part.sent.items()}
        missed = [(part, at) for part in self.parts for payload, at in sent.items() if payload not in part.received]
        untold = sum(not part.was_told(at) for part, at in missed)
        return [
            Result("messages", min(len(part.sent) for part in self.parts), "of the quietest machine", at_least=100),
            Result("missed", len(missed), "deliveries"),
            Result("missed_untold", untold, "deliveries", at_most=0),
        ]
