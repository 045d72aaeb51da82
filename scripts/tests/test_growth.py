"""The soak test's rates show a leak, and not the cycle of the database's log."""

import sys
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from growth import MAX_WARM_UP, Node, node_results  # noqa: E402


def node(minutes, cycle, mb_per_hour=0, descriptors_per_hour=0):
    """A node whose log grows to 64 MB in each cycle of minutes, and that opens 100 files after the first one."""
    lines = []
    for minute in range(minutes):
        memory = 90 + 64 * (minute % cycle) / cycle + mb_per_hour * minute / 60
        descriptors = 70 + 100 * (minute > cycle) + descriptors_per_hour * minute / 60
        lines.append(f"{60 * minute} {memory + 30} {descriptors + 40} {minute}")
        lines.append(f"{60 * minute + 30} {memory} {descriptors} {minute}")
    return Node("\n".join(lines))


def rates(measured, bare):
    return {it["bench"].split(".")[1]: it["value"] for it in node_results("relay", measured, bare, MAX_WARM_UP)}


class Rates(unittest.TestCase):
    def test_flushes_at_other_times_are_no_growth(self):
        self.assertEqual(rates(node(150, 66), node(150, 73)), {"memory": 0, "descriptors": 0, "process": 0})

    def test_leak_shows_between_flushes(self):
        found = rates(node(150, 66, mb_per_hour=36, descriptors_per_hour=6), node(150, 73, mb_per_hour=6))
        self.assertEqual(found, {"memory": 30, "descriptors": 6, "process": 12})

    def test_shorter_run_ends_at_its_flush(self):
        for minutes in (60, 120):
            found = rates(node(minutes, 73, mb_per_hour=4, descriptors_per_hour=6), node(minutes, 73))
            self.assertEqual(found, {"memory": 4, "descriptors": 6})
