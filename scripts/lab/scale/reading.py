"""Cases in which viewers read cold films from the model disk."""

from network import MBIT, MIB, Lab
from results import Result
from servers import NGINX_PORT, Link, make_film, start_nginx

from scale.clients import read_in_turns
from scale.disk import Usage
from scale.stores import Store, total_size

FEW_VIEWERS = 6
# The target for few viewers, and that for more as a share of nginx's rate.
TARGET_MBIT = 500
TARGET_SHARE = 0.75


def results(viewers: int, size: int, node: Usage, nginx: Usage, checked: float) -> list[Result]:
    mbit = size / MBIT
    mib = size / MIB
    target = TARGET_MBIT if viewers == FEW_VIEWERS else TARGET_SHARE * mbit / nginx.disk_s
    detail = {"nginx": mbit / nginx.disk_s, "checked_mib": checked / MIB, **node.detail()}
    return [
        Result("rate", mbit / node.disk_s, "Mbit/s", at_least=target, detail=detail),
        Result("clock_rate", mbit / node.clock_s, "Mbit/s", at_least=0, detail={"nginx": mbit / nginx.clock_s}),
        Result("seeks", node.seeks / mib, "seeks/MiB", detail={"nginx": nginx.seeks / mib}),
        Result("bytes", node.read_bytes / size, "read/served", detail={"nginx": nginx.read_bytes / size}),
    ]


def cold_films(place: str, viewers: int, lab: Lab) -> list[Result]:
    """Each viewer reads another film: first from a node, then from nginx."""
    mib = 4 if lab.is_quick and viewers > FEW_VIEWERS else 12
    films = [make_film(lab, mib) for _ in range(viewers)]
    store = Store(lab, place)
    links = store.add(films)
    store.node.stop()
    plain = store.copy_plainly(films)
    store.age()

    store.start_cold()
    checked_before = store.checked_bytes()
    with store.disk.measure() as node:
        read_in_turns(links)
    checked = store.checked_bytes() - checked_before
    store.node.stop()

    store.disk.mount()
    start_nginx(store.node.host, f"root {plain};")
    # This loads the inodes for nginx, as an origin's index does.
    size = total_size(list(plain.iterdir()))
    with store.disk.measure() as nginx:
        read_in_turns([Link(store.node.host, NGINX_PORT, f"/{film.name}") for film in films])
    return results(viewers, size, node, nginx, checked)
