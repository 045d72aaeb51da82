#!/usr/bin/env python3
"""Checks that the messages quoted in docs/ exist, so that they can be found in a log.

A text in backticks is a message if it has three plain words or more. Numbers and "..." stand for values,
and the text after a colon may be a message of its own. Each part must be in the Rust sources of this
repository, or in those of the SDK and libp2p. Exit status 1 if one is missing.
"""

import glob
import json
import os
import re
import subprocess
import sys

# Messages of programs in other languages.
OTHERS = {"Unknown signed extensions AuthorizeCall"}  # polkadot.js

WORD = r"[A-Za-z][A-Za-z'-]*"
MESSAGE = re.compile(rf"(?:(?:{WORD}[,:;]?|\d+|\.\.\.) )+(?:{WORD}|\d+|\.\.\.)")
VALUE = re.compile(r"\.\.\.|\d+|: ")


def read(path):
    with open(path, encoding="utf-8") as file:
        return file.read()


def files(pattern):
    """The repository's files whose names match."""
    listed = subprocess.run(["git", "ls-files", pattern], capture_output=True, text=True, check=True)
    return [path for path in listed.stdout.split("\n") if os.path.exists(path)]


def library_sources():
    """The Rust files of the SDK and libp2p in their locked versions. Cargo downloads those that are missing."""
    command = "cargo metadata --locked --format-version 1 --filter-platform host-tuple".split()
    packages = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)["packages"]
    manifests = [each["manifest_path"] for each in packages if re.match("(sc|sp|pallet|libp2p)-", each["name"])]
    return [path for each in manifests for path in glob.glob(f"{os.path.dirname(each)}/src/**/*.rs", recursive=True)]


def quotes():
    """The parts of the quoted messages, each with a page and the message."""
    parts = {}
    for page in files("docs/*.md"):
        text = re.sub(r"```.*?```", "", read(page), flags=re.S)
        for quote in re.findall(r"`([^`]+)`", text):
            quote = " ".join(quote.split())
            is_message = MESSAGE.fullmatch(quote) and len(re.findall(WORD, quote)) >= 3
            if is_message and "nsn-node" not in quote and quote not in OTHERS:
                parts.update((part.strip(), (page, quote)) for part in VALUE.split(quote))
    return parts


def main():
    os.chdir(os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
    parts = quotes()
    count = len(set(parts.values()))
    for source in files("*.rs") + library_sources():
        # Long strings continue in the next line.
        text = re.sub(r"\\\n\s*", "", read(source))
        parts = {part: quote for part, quote in parts.items() if part not in text}
        if not parts:
            break
    for part, (page, quote) in parts.items():
        print(f"{page}: `{quote}` is quoted, but no source has `{part}`")
    print(f"{count} messages are quoted in docs/, and {len(parts)} parts of them do not exist")
    return 1 if parts else 0


if __name__ == "__main__":
    sys.exit(main())
