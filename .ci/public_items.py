"""Fails if a crate has a public item that its last release lacks, unless it is hidden or allowed.

Usage: public_items.py RELEASED.json CURRENT.json, with rustdoc's JSON as .ci/interfaces writes it.
"""

import json
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

# Patterns for the paths of items that may be new, each with its reason. They must stay for ever.
ALLOWED = {
    "conclave_core::plant::Bug::*": "Each checker needs its own, and a macro declares them.",
}

Item = dict[str, Any]


def is_hidden(item: Item) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


class Crate:
    def __init__(self, file: str) -> None:
        described = json.loads(Path(file).read_text(encoding="utf-8"))
        self._index: dict[str, Item] = described["index"]
        self._root = self._index[str(described["root"])]

    def paths(self) -> set[str]:
        """Every path by which another crate can name an item that is not hidden."""
        return set(self._paths(self._root, self._root["name"]))

    def _paths(self, item: Item, path: str) -> Iterator[str]:
        yield path
        for name, member in self._members(item):
            # An item that is re-exported from another crate is not described.
            yield from self._paths(member, f"{path}::{name}") if member else [f"{path}::{name}"]

    def _members(self, item: Item) -> Iterator[tuple[str, Item | None]]:
        for member in self._visible(item):
            use = member["inner"].get("use")
            if not use:
                yield member["name"], member
                continue
            target = self._index.get(str(use["id"]))
            if target and use["is_glob"]:
                yield from self._members(target)
            elif not (target and is_hidden(target)):
                yield use["name"], target

    def _visible(self, item: Item) -> Iterator[Item]:
        ((kind, inner),) = item["inner"].items()
        # Variants, their fields and the items of traits have no visibility of their own.
        is_inherited = kind in ("enum", "variant", "trait")
        for member in (self._index[str(it)] for it in children(kind, inner) if it is not None):
            if is_hidden(member):
                continue
            if "impl" in member["inner"]:
                # A trait's implementation adds no names.
                if not member["inner"]["impl"]["trait"]:
                    yield from self._visible(member)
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


def main(released: str, current: str) -> str | None:
    added = Crate(current).paths() - Crate(released).paths()
    stray = {path for path in added if not any(fnmatchcase(path, it) for it in ALLOWED)}
    outermost = sorted(path for path in stray if path.rpartition("::")[0] not in stray)
    if not outermost:
        return None
    advice = f"Make these new items private or #[doc(hidden)], or give a reason in {sys.argv[0]}:"
    return "\n  ".join([advice, *outermost])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
