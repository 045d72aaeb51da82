"""Viewers that read over HTTP as fast as they can."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPResponse

from network import require
from servers import Link

TURN = 64 * 1024


@contextmanager
def connect(link: Link, viewer: int = 0) -> Iterator[HTTPConnection]:
    """A connection from the own address of one of up to 250 viewers."""
    with closing(HTTPConnection(link.server, link.port, 120, (f"127.0.1.{viewer + 1}", 0))) as connection:
        with link.host.entered():
            connection.connect()
        yield connection


def response(connection: HTTPConnection) -> HTTPResponse:
    answer = connection.getresponse()
    require(answer.status == 200, f"a film was refused with status {answer.status}")
    return answer


def get(connection: HTTPConnection, link: Link) -> HTTPResponse:
    connection.request("GET", link.path)
    return response(connection)


def read(link: Link) -> bytes:
    with connect(link) as connection:
        return get(connection, link).read()


def read_in_turns(links: list[Link]) -> None:
    """Reads whole films at the same time, 64 KiB of each in turn."""
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(link, viewer)) for viewer, link in enumerate(links)]
        for connection, link in zip(connections, links, strict=True):
            connection.request("GET", link.path)

        unfinished = [response(connection) for connection in connections]
        while unfinished:
            for answer in unfinished:
                require(answer.read(TURN), "a film broke off")
            unfinished = [answer for answer in unfinished if answer.length]
