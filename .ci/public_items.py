"""Fails if a crate has a public item that its last release lacks, unless it is hidden or allowed.

Usage: public_items.py RELEASED.json CURRENT.json, with rustdoc's JSON as .ci/interfaces writes it.
"""

import json
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

# Patterns for the paths of variants that may be new, each with its reason. They must stay for ever.
ALLOWED = {
    "conclave_core::plant::Bug::*": "Each checker needs its own, and a macro declares them.",
    **{
        f"conclave_primitives::coordinator::{enum}::*": "A macro adds a variant for each primitive."
        for enum in ("Command", "Reply", "Rejection", "Note", "Event", "Query", "QueryResult")
    },
}

Item = dict[str, Any]
# A path, and the kind of its item, since a method may have the name of a field.
Name = tuple[str, str]


def kind_of(item: Item) -> str:
    return str(next(iter(item["inner"])))


def is_hidden(item: Item) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


class Crate:
    def __init__(self, file: str) -> None:
        described = json.loads(Path(file).read_text(encoding="utf-8"))
        self._index: dict[str, Item] = described["index"]
        self._root = self._index[str(described["root"])]
        self._reached: set[int] = set()

    def names(self) -> set[Name]:
        """Everything that another crate can use, unless it is hidden."""
        names = set(self._names(self._root, self._root["name"]))
        # Since `unreachable_pub` is denied, a public type without a path occurs in some signature.
        for item in self._index.values():
            is_type = kind_of(item) in ("struct", "enum", "trait") and item["crate_id"] == 0
            if is_type and item["visibility"] == "public" and item["id"] not in self._reached:
                names.update(self._names(item, f"{self._root['name']}::_::{item['name']}"))
        return names

    def _names(self, item: Item, path: str) -> list[Name]:
        self._reached.add(item["id"])
        names = [(path, kind_of(item))]
        for member in self._public_members(item):
            names += self._names_of_member(member, path)
        return [] if is_hidden(item) else names

    def _names_of_member(self, member: Item, parent: str) -> list[Name]:
        if kind_of(member) == "impl":
            return self._names(member, parent)[1:]
        if kind_of(member) != "use":
            return self._names(member, f"{parent}::{member['name']}")
        use = member["inner"]["use"]
        path = f"{parent}::{use['name']}"
        target = self._index.get(str(use["id"]))
        if not target:
            # It is from another crate, and so not described.
            names = [(path, "use")]
        elif use["is_glob"]:
            # Its items get visible paths even if the module is hidden.
            members = self._public_members(target)
            names = [name for it in members for name in self._names_of_member(it, parent)]
        else:
            names = self._names(target, path)
        return [] if is_hidden(member) else names

    def _public_members(self, item: Item) -> Iterator[Item]:
        kind = kind_of(item)
        # Variants, their fields and the items of traits have no visibility of their own.
        is_inherited = kind in ("enum", "variant", "trait")
        ids = children(kind, item["inner"][kind])
        for member in (self._index[str(it)] for it in ids if it is not None):
            if kind_of(member) == "impl":
                # A trait's implementation adds no names.
                if not member["inner"]["impl"]["trait"]:
                    yield member
            elif is_inherited or member["visibility"] == "public":
                yield member


def children(kind: str, inner: Any) -> list[int | None]:
    """The IDs of the items that are declared within one, and of its `impl` blocks."""
    if kind in ("module", "trait", "impl"):
        return list(inner["items"])
    if kind == "enum":
        return [*inner["variants"], *inner["impls"]]
    if kind not in ("struct", "variant"):
        return []
    shape = inner["kind"] if isinstance(inner["kind"], dict) else {}
    named = shape.get("plain") or shape.get("struct") or {}
    return [*named.get("fields", []), *shape.get("tuple", []), *inner.get("impls", [])]


def is_allowed(path: str, kind: str) -> bool:
    return kind in ("variant", "struct_field") and any(fnmatchcase(path, it) for it in ALLOWED)


def main(released: str, current: str) -> str | None:
    added = Crate(current).names() - Crate(released).names()
    stray = {path for path, kind in added if not is_allowed(path, kind)}
    outermost = sorted(path for path in stray if path.rpartition("::")[0] not in stray)
    if not outermost:
        return None
    advice = f"Make these new items private or #[doc(hidden)], or give a reason in {sys.argv[0]}:"
    return "\n  ".join([advice, *outermost])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
