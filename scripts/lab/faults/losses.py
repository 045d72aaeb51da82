"""Films are lost on all their disks, each in another way, while the nodes run."""

from network import Lab, require
from results import Result

from faults.club import Club
from faults.films import Films
from faults.reports import REPORT_TIME, Comparison, read_blobs


def losses(lab: Lab) -> list[Result]:
    club = Club(lab)
    first, *_, last = club.found()
    films = Films(club)

    # The last one goes at once, maybe before any node has counted it.
    deleted, flipped, sound, removed = (films.publish(2, first) for _ in range(4))
    for machine in films.holders(removed):
        machine.rpc("content_v1_remove", removed.id)
    for path in (path for it in club.members for path in it.blob_files("shards")):
        if path.read_bytes() == deleted.data:
            path.unlink()
        elif path.read_bytes() == flipped.data:
            path.write_bytes(flipped.data[::-1])

    for machine in club.members:
        read_blobs(machine)
    times = {"three lost films": Comparison(films).wait()}
    lost = [film for film in films.all if not films.holders(film)]
    require(lost == [deleted, flipped, removed], f"only {lost} are lost")

    last.kill()
    last.erase()
    last.start()
    times["a new observer"] = Comparison(films).wait()
    require(last.rpc("network_v1_status")["missing_copies"]["lost"] == len(lost), "it does not know of the losses")
    page = last.run(f"curl -fsk {last.url}/")
    require([film for film in films.all if film.id in page] == [sound], "the front page lists lost films")

    for film in lost:
        films.publish_again(film, first)
    times["their return"] = Comparison(films).wait()

    holder = films.holders(sound)[0]
    holder.run("mount -t tmpfs -o ro empty nsn/data/shards")
    try:
        times["a vanished disk"] = Comparison(films).wait()
    finally:
        holder.run("umount nsn/data/shards")
    return [Result(f"report of {name}", seconds, "s", at_most=REPORT_TIME) for name, seconds in times.items()]
