"""Checks the links, anchors, images, styles and scripts of the built book in a folder. Exit status 1 after a fault."""

import sys
from collections.abc import Iterator
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors of an HTML page, and the URLs that it refers to."""

    def __init__(self) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.urls: set[str] = set()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        if anchor := attributes.get("id"):
            self.anchors.add(anchor)

        # A link may lead to another site, but everything that a page loads must be in the book.
        url = attributes.get("href") or attributes.get("src")
        if url and not (tag == "a" and urlsplit(url).scheme):
            self.urls.add(url)


@cache
def read_page(file: Path) -> Page:
    page = Page()
    page.feed(file.read_text())
    return page


def broken_urls(book: Path, file: Path) -> Iterator[str]:
    for url in sorted(read_page(file).urls):
        parts = urlsplit(url)
        target = (file.parent / unquote(parts.path)).resolve() if parts.path else file

        is_in_book = not parts.netloc and target.is_relative_to(book) and target.is_file()
        if not is_in_book or parts.fragment and unquote(parts.fragment) not in read_page(target).anchors:
            yield url


def main() -> int:
    book = Path(sys.argv[1]).resolve()
    files = sorted(book.rglob("*.html"))
    faults = [f"{file.relative_to(book)}: the book has no {url}" for file in files for url in broken_urls(book, file)]

    print(*faults, f"{len(files)} pages", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
