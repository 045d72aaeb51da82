"""The names of the cases."""

from collections.abc import Callable
from functools import partial

from network import Lab
from results import Result

from operating import changes, disks, fronts, orders

NAMED: dict[str, Callable[[Lab], list[Result]]] = {
    **{f"disk.{store}.{it}": partial(disks.fault, store, it) for store in disks.FOLDERS for it in disks.FAULTS},
    **{f"disk.{store}.spin_up": partial(disks.spin_up, store) for store in disks.FOLDERS},
    **{f"disk.{store}.replaced": partial(disks.replaced, store) for store in disks.FOLDERS},
    **{f"disk.holder.{it}": partial(disks.holder, it) for it in ("errors", "hanging")},
    "change.reload": changes.reload,
    "change.stop": changes.stop,
    "change.resume": changes.resume,
    **{f"front.{it}": partial(fronts.front, it) for it in ("nginx", "varnish")},
    **{f"orders.{it}": partial(orders.day, it) for it in orders.FAULTS},
}
