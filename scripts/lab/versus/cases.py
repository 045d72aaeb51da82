"""The comparisons, by their names in scripts/lab.sh line."""

from functools import partial

from network import Line
from results import Case

from versus import connections, films, https, idle

NAMED: dict[str, Case] = {
    **{f"versus.film.{it}pct": partial(films.cold_film, Line(50, 100, it)) for it in (0, 1)},
    "versus.far_source": films.far_source,
    **{f"versus.connections.{it}": partial(connections.cost, it) for it in ("quic", "tcp")},
    "versus.https": https.downloads,
    "versus.players": https.players,
    "versus.idle": idle.cost,
}
