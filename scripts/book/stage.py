"""Copies the pages of the manual, and all files that they link to, into a folder with the repository's layout.

scripts/book.sh runs it in the root of the checkout.
"""

import argparse
import re
import shutil
from pathlib import Path

from links import LINK, SUMMARY, chapters, links, repository_files, resolve

# Browsers show these files. They would download or run other files, so those get the suffix ".txt" in the book.
MEDIA = {".jpg", ".mp4", ".png", ".svg"}


def linked_files() -> set[Path]:
    """The files other than pages that the pages link to."""
    return {path for page in chapters() for path, _ in links(page) if path.suffix != ".md"}


def copy(file: Path, to: Path) -> None:
    to.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(file, to)


def stage_markdown(folder: Path) -> None:
    """Copies the files unchanged. The examples in docs/ are complete, so that they can be run."""
    docs = {file for file in repository_files() if file.is_relative_to("docs") and file.name != "book.toml"}
    for file in docs | chapters() | linked_files():
        copy(file, folder / file)


def with_text_links(page: Path, sources: set[Path]) -> str:
    """The text of a page, in which each link to one of `sources` leads to its ".txt" copy."""

    def rewrite(link: re.Match[str]) -> str:
        return f"]({link[1]}.txt)" if resolve(page, link[1]) in sources else link[0]

    return LINK.sub(rewrite, page.read_text())


def stage_book(folder: Path) -> None:
    """Writes the source folder of mdBook."""
    files = linked_files()
    sources = {file for file in files if file.suffix not in MEDIA}
    for file in files:
        copy(file, folder / (f"{file}.txt" if file in sources else file))

    for page in chapters() | {SUMMARY}:
        (folder / page.parent).mkdir(parents=True, exist_ok=True)
        (folder / page).write_text(with_text_links(page, sources))

    # mdBook reads the summary from the root. The summary is also the last page, so that pages can link to it.
    summary = LINK.sub(lambda link: f"]({resolve(SUMMARY, link[1])})", SUMMARY.read_text())
    (folder / SUMMARY.name).write_text(f"{summary}\n[Contents]({SUMMARY})\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--markdown", action="store_true", help="copy the files unchanged, instead of for mdBook")
    parser.add_argument("folder", type=Path)
    args = parser.parse_args()

    if args.markdown:
        stage_markdown(args.folder)
    else:
        stage_book(args.folder)


if __name__ == "__main__":
    main()
