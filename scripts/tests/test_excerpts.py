"""The code that guides quote is the code that their tests run."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# Each guide, with the files that its `javascript` and `rust` blocks come from.
SOURCES = {
    "README.md": ["docs/examples/hello.js"],
    "docs/chat.md": ["docs/examples/chat/page.js"],
    "docs/referee.md": [f"docs/examples/market/{name}.js" for name in ("protocol", "board", "worker")],
    "docs/workers.md": [
        "node/example/node/src/greeter.rs",
        "node/example/node/src/service.rs",
        "node/example/runtime/src/hasher.rs",
    ],
}


def without_spaces(code):
    return "".join(code.split())


class Excerpts(unittest.TestCase):
    def test_each_excerpt_is_in_its_source(self):
        for page, files in SOURCES.items():
            source = without_spaces("".join((ROOT / file).read_text() for file in files))
            excerpts = re.findall(r"```(?:javascript|rust)\n(.*?)```", (ROOT / page).read_text(), re.S)
            self.assertTrue(excerpts, page)
            self.assertEqual([excerpt for excerpt in excerpts if without_spaces(excerpt) not in source], [], page)
