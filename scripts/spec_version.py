#!/usr/bin/env python3
"""Checks that a changed runtime has a new `spec_version`.

  scripts/spec_version.py            exit status 1 if the runtime differs from a released one with the same version
  scripts/spec_version.py --record   print the line that `node/tests/released/VERSION/runtime` needs

Nodes and wallets tell runtimes apart by this number, and a chain refuses an upgrade to the number that
it has. What counts is the code that becomes part of the wasm, without comments and layout, and the
versions of polkadot-sdk's crates.
"""

import glob
import hashlib
import re
import sys
import tomllib

SOURCES = ("runtime/src", "pallets/*/src", "pallets/*/runtime-api/src")
# Files of tests and benchmarks.
OTHERS = re.compile(r"/(tests?|mock|benchmarks|benchmarking)(/|\.rs$)")
# A string, a character or a comment of Rust. Strings are matched so that a `//` inside one begins no comment.
TOKEN = re.compile(r'r(#*)".*?"\1|b?"(?:\\.|[^"\\])*"|' + r"'(?:\\.|[^'\\\n])'" + r"|//[^\n]*|/\*.*?\*/", re.S)
SDK = re.compile(r"(frame|pallet|sp)-")
VERSION = re.compile(r"^ *spec_version: (\d+),", re.M)


def code(path):
    """The code of a file, without comments and white space."""
    with open(path, encoding="utf-8") as file:
        text = TOKEN.sub(lambda token: " " if token[0].startswith(("//", "/*")) else token[0], file.read())
    return "".join(text.split())


def runtime():
    """The version of the runtime, and a hash of what it consists of."""
    files = [path for source in SOURCES for path in glob.glob(f"{source}/**/*.rs", recursive=True)]
    parts = sorted(f"{path} {code(path)}" for path in files if not OTHERS.search(path))
    with open("Cargo.lock", "rb") as lock:
        packages = [package for package in tomllib.load(lock)["package"] if "source" in package]
    parts += [f"{package['name']} {package['version']}" for package in packages if SDK.match(package["name"])]
    with open("runtime/src/lib.rs", encoding="utf-8") as file:
        version = VERSION.search(file.read())[1]
    return version, hashlib.sha256("\n".join(parts).encode()).hexdigest()


def main():
    version, now = runtime()
    if sys.argv[1:] == ["--record"]:
        print(version, now)
        return
    for record in glob.glob("node/tests/released/*/runtime"):
        with open(record, encoding="utf-8") as file:
            released, then = file.read().split()
        if released == version and then != now:
            commit = record.split("/")[-2]
            sys.exit(
                f"error: the runtime differs from that of {commit}, and both have spec_version {version}\n"
                f"Increase spec_version in runtime/src/lib.rs. The differences:\n"
                f"  git diff {commit} -- runtime pallets Cargo.lock"
            )
    print(f"spec_version {version} belongs to this runtime alone")


if __name__ == "__main__":
    main()
