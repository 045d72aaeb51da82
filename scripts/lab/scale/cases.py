"""The cases of scripts/lab.sh scale, by their names."""

from functools import partial

from results import Case

from scale import crowd, isolation, power, reading, small_machine, starting, writing

PLACES = ("origin", "cache")
SIZES = ("empty", "large")

CASES: dict[str, Case] = {
    **{f"read.{it}.few": partial(reading.cold_films, it, reading.FEW_VIEWERS) for it in PLACES},
    **{f"read.{it}.many": partial(reading.cold_films, it, 60) for it in PLACES},
    **{f"write.publish.{it}": partial(writing.publication, it == "large") for it in SIZES},
    **{f"write.fill.one.{it}": partial(writing.fills, 1, it == "large") for it in SIZES},
    **{f"write.fill.six.{it}": partial(writing.fills, 6, it == "large") for it in SIZES},
    "write.copy": writing.copy,
    **{f"check.{it}": partial(writing.check, it) for it in PLACES},
    **{f"start.{it}": partial(starting.starts, it) for it in PLACES},
    "isolation": isolation.hits,
    "power.model": power.model,
    "power.publish": power.publications,
    "power.fill": power.fills,
    "viewers": crowd.viewers,
    "small_machine": small_machine.small_machine,
}
