"""Fails if a check of .ci/interfaces has found a break that the changelog does not announce.

Usage: breaks.py CHECK FILE CHANGELOG

A break is announced if one entry under "Before you upgrade", in the changelog's top section, has
the broken item's name as code. For a member, that entry must name its type too, as `Queue.put`
does. Modules and packages do not count.
"""

import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

# The words that cargo-semver-checks puts before the name of an item.
RUST_KINDS = {
    *("associated", "constant", "enum", "feature", "field", "function", "macro", "method"),
    *("mod", "static", "struct", "trait", "type", "union", "variant"),
}


class Break(NamedTuple):
    # Empty if the tool's text names no item. Such a break cannot be announced.
    names: list[str]
    text: str


def announcements(changelog: str) -> list[set[str]]:
    """For each entry, the words that it has as code."""
    top = re.split(r"^## ", changelog, flags=re.MULTILINE)[1]
    section = re.search(r"^### Before you upgrade$(.*?)(?=^### |\Z)", top, re.MULTILINE | re.DOTALL)
    entries = re.split(r"\n(?=- |\n)", section[1]) if section else []
    return [set(re.findall(r"\w+", " ".join(re.findall(r"`[^`]+`", it)))) for it in entries]


def type_and_member(path: str) -> list[str]:
    """The last name of a path, after the one before it if that is a type."""
    names = re.findall(r"\w+", path)
    return names[-2:] if len(names) > 1 and names[-2][0].isupper() else names[-1:]


def named_lines(output: str) -> Iterator[Break]:
    """Lines such as `Queue.put: ...`, or apidiff's `- (*Queue[T]).Put: ...`."""
    for line in output.splitlines():
        yield Break(type_and_member(re.sub(r"\[.*?\]", "", line.split(": ")[0])), line)


def buf(output: str) -> Iterator[Break]:
    for line in output.splitlines():
        paths = re.findall(r'\b(?:name|message|enum|service|RPC) "([\w.]+)"', line, re.IGNORECASE)
        yield Break([path.split(".")[-1] for path in paths], line)


def japicmp(output: str) -> Iterator[Break]:
    def changes(element: ElementTree.Element, path: str) -> str:
        found = element.iterfind(f"{path}/compatibilityChange")
        return ", ".join(it.attrib["type"] for it in found if "false" in it.attrib.values())

    for java_class in ElementTree.fromstring(output).iterfind("classes/class"):
        name = re.split(r"[.$]", java_class.attrib["fullyQualifiedName"])[-1]
        own = ["compatibilityChanges", "superclass/*", "interfaces/*/*"]
        if text := ", ".join(filter(None, (changes(java_class, path) for path in own))):
            yield Break([name], f"{name}: {text}")
        if java_class.attrib["changeStatus"] == "REMOVED":
            continue
        for kind in ("constructors", "fields", "methods"):
            for member in java_class.iterfind(f"{kind}/*"):
                if text := changes(member, ".//compatibilityChanges"):
                    member_name = name if kind == "constructors" else member.attrib["name"]
                    yield Break([name, member_name], f"{name}.{member_name}: {text}")


def typescript(output: str) -> Iterator[Break]:
    """The lines of compatibility.js. A message of the compiler continues on indented ones."""
    for text in re.findall(r"^\S.*(?:\n .*)*", output, re.MULTILINE):
        if text.endswith(" is gone"):
            yield Break(type_and_member(re.split(r"[(< ]", text)[0]), text)
        else:
            exports = re.findall(r"^\w+(?=: )|(?<=\bReleased)\w+", text)[:1]
            members = re.findall(r"[Pp]roperty '(\w+)'", text)[:1]
            yield Break(exports and exports + members, text)


def semver_checks(output: str) -> Iterator[Break]:
    """Each failed lint has a title, and then a line for each item, in words of its own."""
    for report in output.split("--- failure ")[1:]:
        lint = report.split(":")[0]
        items = re.findall(r"^  (\S.*)", report.partition("Failed in:\n")[2], re.MULTILINE)
        for item in items or [""]:
            if member := re.match(r"(?:field|method) (\w+) (?:of|in) \w+ ([\w:]+)", item):
                names = [member[2].split(":")[-1], member[1]]
            else:
                words = [word for word in item.split() if word not in RUST_KINDS]
                names = type_and_member(words[0] if words else "")
            yield Break(names, f"{lint}: {item}")


READERS: dict[str, Callable[[str], Iterator[Break]]] = {
    "schemas": buf,
    "variables": named_lines,
    "python": named_lines,
    "go": named_lines,
    "java": japicmp,
    "typescript": typescript,
    "rust": semver_checks,
}


def is_announced(change: Break, entries: list[set[str]]) -> bool:
    return bool(change.names) and any(entry.issuperset(change.names) for entry in entries)


def main(check: str, output: str, changelog: str) -> str | None:
    entries = announcements(Path(changelog).read_text(encoding="utf-8"))
    missing = []
    for change in READERS[check](Path(output).read_text(encoding="utf-8")):
        if is_announced(change, entries):
            print(f"announced: {change.text}")
        else:
            missing.append(f"{change.text} [names: {', '.join(change.names) or 'none'}]")
    if not missing:
        return None
    advice = 'Undo these breaks, or name each as code under "Before you upgrade" in CHANGELOG.md:'
    return "\n  ".join([advice, *missing])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
