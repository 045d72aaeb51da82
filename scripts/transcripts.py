"""Reads the commands of the manual's pages, and compares what they print with what a page shows."""

import re
from typing import NamedTuple

BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.M | re.S)
# A line with the prompt and its continuations, then all lines up to the next prompt.
EXAMPLE = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.M)
NUMBER = re.compile(r"\d+(\.\d+)?( [kKMG]?i?B)?")


class Block(NamedTuple):
    """A code block."""

    language: str
    text: str


class Example(NamedTuple):
    """A command, and the output that a page shows for it."""

    command: str
    shown: str

    def matches(self, printed: str) -> bool:
        """Whether the command has printed what the page shows.

        "…" stands for any text in a line, and alone for any lines. Empty lines and the widths of columns do not count.
        After a comment "# for example", numbers may differ.
        """
        pattern = "".join(map(line_pattern, self.lines(self.shown)))
        return re.fullmatch(pattern, "".join(f"{line}\n" for line in self.lines(printed))) is not None

    def lines(self, output: str) -> list[str]:
        output = NUMBER.sub("0", output) if "# for example" in self.command else output
        return [" ".join(line.split()) for line in output.splitlines() if line.strip()]

    def describe_mismatch(self, printed: str) -> str:
        return f"$ {self.command}\n--- the page shows:\n{self.shown}--- it printed:\n{printed}"


def line_pattern(line: str) -> str:
    return r"(?:.*\n)*?" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + r"\n"


def blocks(page: str) -> list[Block]:
    return [Block(language, re.sub(f"(?m)^{indent}", "", text)) for indent, language, text in BLOCK.findall(page)]


def parse_transcript(text: str) -> list[Example]:
    """The examples of a `console` block."""
    return [Example(command, shown) for command, shown in EXAMPLE.findall(text)]


def transcripts(page: str) -> list[list[Example]]:
    """The examples of each `console` block of a page."""
    return [parse_transcript(block.text) for block in blocks(page) if block.language == "console"]
