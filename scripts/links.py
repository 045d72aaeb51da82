#!/usr/bin/env python3
"""Checks the links between pages, the pages that sources name, and that docs/SUMMARY.md lists all pages.

Exit status 1 after a fault.
"""

import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

SOURCES = {".rs", ".py", ".sh", ".js", ".ts", ".yml", ".toml", ".service"}
SUMMARY = Path("docs/SUMMARY.md")
# The end of a Markdown link within the repository. Its groups are the path and the anchor.
LINK = re.compile(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)")


def prose(page):
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.S)


@cache
def anchors(page):
    headings = re.findall(r"^#+ (.*)", prose(page), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def resolve(page: Path, path: str) -> Path:
    """The target of a page's link, from the root of the repository."""
    return Path(os.path.normpath(page.parent / path)) if path else page


def links(file):
    """What a file refers to, as (path, anchor)."""
    if file.suffix == ".md":
        return [(resolve(file, path), anchor) for path, anchor in LINK.findall(prose(file))]
    found = re.findall(r"\b(docs/[\w/-]+\.md)#?([\w-]*)", file.read_text()) if file.suffix in SOURCES else []
    return [(Path(path), anchor) for path, anchor in found]


def chapters() -> set[Path]:
    """The pages of the book."""
    return {path for path, _ in links(SUMMARY)}


def repository_files() -> list[Path]:
    """All files that git tracks."""
    listed = subprocess.run(["git", "ls-files"], capture_output=True, text=True, check=True).stdout.splitlines()
    return [file for file in map(Path, listed) if file.is_file()]


def main():
    os.chdir(Path(__file__).resolve().parent.parent)
    # A new page is checked as soon as the summary lists it, even before git tracks it.
    files = sorted({SUMMARY, *repository_files(), *filter(Path.is_file, chapters())})
    # A page that a source writes has its links from docs/.
    found = [(file, *link) for file in files if not file.match("node/service/src/config/*.md") for link in links(file)]

    faults = []
    for file, path, anchor in found:
        if path.is_dir():
            faults.append(f"{file}: the book cannot show the folder {path}, so link to a file in it")
        elif not path.exists() or anchor and anchor not in anchors(path):
            faults.append(f"{file}: there is no {path}{anchor and '#'}{anchor}")

    in_docs = {file for file in files if file.is_relative_to("docs")}
    linked = {path for _, path, _ in found if path.is_file()}
    unlisted = (in_docs | linked) - chapters() - {SUMMARY}
    faults += [f"{SUMMARY}: the page {page} is not listed" for page in sorted(unlisted) if page.suffix == ".md"]

    print(*faults, f"{len(found)} links", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
