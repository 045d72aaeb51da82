#!/usr/bin/env python3
"""Compares the public items of Rust crates in two versions. `scripts/api.sh rust` runs it.

  scripts/rust_api.py RELEASED TODAY CRATE...    both folders have rustdoc's JSON of the workspace's crates

cargo-public-api lists each item with its signature, and each released line must stay. Two things are not in such a
list, and come from the JSON: the additions that break users, and the fields of other crates' types, of which most
settings and answers consist. Exit status 1 if a change breaks a user.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# A trait that jsonrpsee generates. It gains methods and parameters with the JSON-RPC.
RPC_TRAIT = re.compile(r"nsn_service::rpc::\w+::\w+ApiServer")
RPC_METHOD = re.compile(r"pub fn (nsn_service::rpc::[\w:]+)<'life0.*?\((.*)\) -> (.*?)(?: where |$)")
# The parameter through which jsonrpsee describes the connection. It stands before those that a caller sends.
RPC_CONTEXT = re.compile(r", (\w+: )?&'life1 [\w:]+::Extensions")
# The modules whose structs are settings and answers.
MAY_GAIN_FIELDS = re.compile(r"nsn_service::(config|rpc)::|\w+::pallet::GenesisConfig")
# The modules in the path of another crate's type. They may be private, and users do not write them.
INNER_MODULES = re.compile(r"\b(nsn_(?!service)\w+)(?:::[a-z_0-9]+)+(?=::[A-Z])")
# The path of a type, a trait or a constant of the workspace.
ITEM_PATH = re.compile(r"\bnsn_\w+(?:::[a-z_0-9]+)*::[A-Z]\w*")
# A line that says that a type lacks an auto trait, such as `Sync`. No user's code can rely on that.
NEGATIVE_IMPL = re.compile(r"impl(<.*>)? !")


@dataclass(frozen=True)
class Item:
    """An item of rustdoc's JSON, with the documentation of its crate."""

    crate: Json
    number: int

    @property
    def data(self) -> Json:
        return dict(self.crate["index"][str(self.number)])

    @property
    def name(self) -> str:
        return str(self.data["name"])

    @property
    def kind(self) -> str:
        return str(next(iter(self.data["inner"])))

    @property
    def inner(self) -> Any:
        return self.data["inner"][self.kind]

    @property
    def source(self) -> str:
        """The name of the crate that defines it."""
        return Item(self.crate, self.crate["root"]).name

    def members(self) -> list["Item"]:
        """The public fields, the variants, or the items of a trait, in their order."""
        if self.kind in ("struct", "variant"):
            form = self.inner["kind"]
            fields = next(iter(form.values())) if isinstance(form, dict) else []
            numbers = fields["fields"] if isinstance(fields, dict) else fields
        else:
            numbers = self.inner.get("variants") or self.inner.get("items") or []
        return [Item(self.crate, number) for number in numbers if number is not None]

    def is_required(self) -> bool:
        """Whether this item of a trait has no default."""
        default = {"function": "has_body", "assoc_type": "type", "assoc_const": "value"}[self.kind]
        return not self.inner[default]

    def is_exhaustive(self) -> bool:
        """Whether users can write this struct or variant with all of its fields."""
        has_private_fields = '"has_stripped_fields": true' in json.dumps(self.inner["kind"])
        return not has_private_fields and "non_exhaustive" not in self.data["attrs"]


class Version:
    """The crates of one version."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.crates: dict[str, Json] = {file.stem: json.loads(file.read_text()) for file in folder.glob("*.json")}
        # By the paths of their definitions.
        self.definitions = {
            "::".join(entry["path"]): Item(crate, int(number))
            for crate in self.crates.values()
            for number, entry in crate["paths"].items()
            if entry["crate_id"] == 0 and number in crate["index"]
        }

    def find(self, crate: Json, number: int) -> Item | None:
        """The workspace's item that `crate` means by a number."""
        path = crate["paths"].get(str(number), {}).get("path", [])
        return self.definitions.get("::".join(path))

    def exports(self, module: Item, path: str) -> Iterator[tuple[str, Item]]:
        """The items of a module and of those in it, by their public paths."""
        for member in module.members():
            is_use = member.kind == "use"
            item = self.find(module.crate, member.inner["id"]) if is_use else member
            name = member.inner["name"] if is_use else member.name
            if item and item.kind == "module":
                yield from self.exports(item, path if is_use and member.inner["is_glob"] else f"{path}::{name}")
            elif item:
                yield f"{path}::{name}", item

    def items(self, name: str) -> dict[str, Item]:
        crate = self.crates[name]
        return dict(self.exports(Item(crate, crate["root"]), name))

    def signatures(self, name: str) -> set[str]:
        command = ["cargo-public-api", "--omit=blanket-impls", f"--rustdoc-json={self.folder / name}.json"]
        # It warns that it would need a nightly compiler, although it only reads a file.
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode != 0 or not done.stdout:
            sys.exit(f"error: cargo-public-api cannot list {name}\n{done.stderr}")
        return set(INNER_MODULES.sub(r"\1", done.stdout).splitlines())

    def reexported(self, name: str) -> Iterator[str]:
        """The signatures of the items that a crate takes over from internal ones."""
        for item in self.items(name).values():
            source = item.source
            if source != name and source.startswith("nsn_"):
                own = re.compile(rf"((#\S+ )*pub( \w+)*|impl(.* for)?) {source}(::\w+)*::{item.name}\b")
                yield from filter(own.match, self.signatures(source))

    def fields(self, item: Item, path: str, parents: tuple[str, ...] = ()) -> Iterator[str]:
        """All that a user can reach from a type, such as `Settings.http.upload.room: u64`."""
        place = json.dumps([item.data["span"], item.name])
        if place in parents or item.kind not in ("struct", "enum", "variant"):
            return

        for member in item.members():
            if member.kind == "variant":
                yield f"{path}::{member.name}"
                yield from self.fields(member, f"{path}::{member.name}", (*parents, place))
                continue

            words = []
            for word, number in type_names(member.inner):
                inner = None if number is None else self.find(item.crate, number)
                # Users need not name such a type, so its name may change.
                words.append("_" if inner else word)
                yield from self.fields(inner, f"{path}.{member.name}", (*parents, place)) if inner else []
            yield f"{path}.{member.name}: {' '.join(words)}"

    def lines(self, name: str, moves: dict[str, str]) -> set[str]:
        """All lines of a crate. Items that have moved get the paths by which users still name them."""
        fields = (line for path, item in self.items(name).items() for line in self.fields(item, path))
        modules = (f"pub mod {path.rpartition('::')[0]}" for path in self.items(name))
        lines = {*self.signatures(name), *self.reexported(name), *modules, *fields}
        return {ITEM_PATH.sub(lambda path: moves.get(short_path(path[0]), path[0]), line) for line in lines}


def type_names(value: Any) -> Iterator[tuple[str, int | None]]:
    """The names in a type, each with the number of its item if it has one."""
    if isinstance(value, dict):
        if "primitive" in value:
            yield value["primitive"], None
        if "path" in value:
            yield value["path"].split("::")[-1], value["id"]
        value = list(value.values())
    for part in value if isinstance(value, list) else []:
        yield from type_names(part)


def short_path(path: str) -> str:
    """The path of an item without its modules."""
    crate, *_, name = path.split("::")
    return f"{crate}::{name}"


def moved_items(released: Version, today: Version) -> dict[str, str]:
    """The released path of each item that its crate now re-exports from another, by its short path of today."""
    moves = {}
    for name in (name for name in released.crates.keys() & today.crates.keys() if name.startswith("nsn_")):
        items = today.items(name)
        for path, old in released.items(name).items():
            new = items.get(path)
            if new and old.source == name != new.source:
                moves[f"{new.source}::{new.name}"] = INNER_MODULES.sub(r"\1", path)
    return moves


def has_gained_parameters(line: str, today: set[str]) -> bool:
    """Whether a line is a method of JSON-RPC that has only gained its context, or parameters at its end."""
    old = RPC_METHOD.match(line)
    without_context = {RPC_CONTEXT.sub("", new) for new in today}
    methods = filter(None, map(RPC_METHOD.match, today | without_context))
    return old is not None and any(new.group(1, 3) == old.group(1, 3) and new[2].startswith(old[2]) for new in methods)


def may_gain_fields(path: str, item: Item) -> bool:
    """Whether a struct is defined among the settings or answers, or re-exported among the answers."""
    definition = "::".join(item.crate["paths"][str(item.number)]["path"])
    return MAY_GAIN_FIELDS.match(definition) is not None or (item.kind == "struct" and "::rpc::" in path)


def breaking_additions(path: str, old: Item, new: Item) -> Iterator[str]:
    """The new members of an item that a user's code would have to name, and variants that have moved."""
    if old.kind != new.kind or new.kind not in ("trait", "enum", "struct", "variant"):
        return
    before = {member.name: member for member in old.members()}
    after = {member.name: member for member in new.members()}

    if new.kind == "trait":
        for name, member in after.items():
            was_required = name in before and before[name].is_required()
            if member.is_required() and not was_required and not RPC_TRAIT.fullmatch(path):
                yield f"{path}::{name} needs a default"
    elif new.kind == "enum":
        if list(after)[: len(before)] != list(before):
            yield f"{path} must begin with its released variants, in their order"
        for name in before.keys() & after.keys():
            yield from breaking_additions(f"{path}::{name}", before[name], after[name])
    elif old.is_exhaustive() and not new.is_exhaustive():
        yield f"{path} can no longer be constructed"
    elif old.is_exhaustive() and not may_gain_fields(path, old):
        yield from (f"{path}.{name} is new, and is no setting or answer" for name in after.keys() - before.keys())


def compare(released: Version, today: Version, name: str) -> list[str]:
    """The breaking changes of a crate."""
    before = released.lines(name, {})
    after = today.lines(name, moved_items(released, today))
    gone = [line for line in before - after if not NEGATIVE_IMPL.match(line)]
    breaks = [f"gone or changed: {line}" for line in gone if not has_gained_parameters(line, after)]

    items = today.items(name)
    for path, old in released.items(name).items():
        breaks += breaking_additions(path, old, items[path]) if path in items else []

    print(f"{name}: {len(before)} released lines, {len(after - before)} new ones, {len(breaks)} breaking changes")
    return sorted(breaks)


def main() -> int:
    released = Version(Path(sys.argv[1]))
    today = Version(Path(sys.argv[2]))
    breaks = [line for name in sys.argv[3:] for line in compare(released, today, name)]
    for line in breaks:
        print(line)
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main())
