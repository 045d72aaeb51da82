#!/usr/bin/env python3
"""Checks the links between pages, and the pages that sources name. Exit status 1 after a fault."""

import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

SOURCES = {".rs", ".py", ".sh", ".js", ".ts", ".yml", ".toml", ".service"}


def prose(page):
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.S)


@cache
def anchors(page):
    headings = re.findall(r"^#+ (.*)", prose(page), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(file):
    """What a file refers to, as (path, anchor)."""
    if file.suffix == ".md":
        found = re.findall(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)", prose(file))
        return [(file.parent / path if path else file, anchor) for path, anchor in found]
    found = re.findall(r"\b(docs/[\w/-]+\.md)#?([\w-]*)", file.read_text()) if file.suffix in SOURCES else []
    return [(Path(path), anchor) for path, anchor in found]


def main():
    os.chdir(Path(__file__).resolve().parent.parent)
    listed = subprocess.run(["git", "ls-files"], capture_output=True, text=True, check=True).stdout.splitlines()
    files = [file for file in map(Path, listed) if file.is_file()]
    # A page that a source writes has its links from docs/.
    found = [(file, *link) for file in files if not file.match("node/service/src/config/*.md") for link in links(file)]
    faults = [
        f"{file}: there is no {os.path.normpath(path)}{anchor and '#'}{anchor}"
        for file, path, anchor in found
        if not path.exists() or anchor and anchor not in anchors(path)
    ]
    print(*faults, f"{len(found)} links", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
