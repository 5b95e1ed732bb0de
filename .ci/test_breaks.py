"""Checks breaks.py on samples of each tool's output."""

import unittest

from breaks import READERS, announcements, is_announced

CHANGELOG = """# Changelog

## 0.3.0 (in development)

### Before you upgrade

#### Python

- `Queue.put` is gone. Call
  `enqueue` instead.
- A `Lock` cannot be released twice.
- `release` returns nothing.

### Added

- `Queue.pause`.

## 0.2.0

### Before you upgrade

- `Queue.purge` is gone.
"""

SAMPLES = {
    "schemas": 'a.proto:11:1:Previously present RPC "{member}" on service "{owner}" was deleted.',
    "python": "{owner}.{member}: `{owner}.{member}`: *Public object was removed*",
    "go": "- (*{owner}[T]).{member}: removed",
    "java": """<japicmp><classes><class changeStatus="MODIFIED" fullyQualifiedName="a.{owner}">
        <methods><method name="{member}"><compatibilityChanges>
        <compatibilityChange binaryCompatible="false" sourceCompatible="false" type="REMOVED"/>
        </compatibilityChanges></method></methods></class></classes></japicmp>""",
    "typescript": "Property '{member}' is missing in type '{owner}' but required in type "
    "'Released{owner}'.\n  A further line.",
    "rust": "--- failure inherent_method_missing: removed ---\n\nDescription:\n    ref: a link\n\n"
    "Failed in:\n  {owner}::{member}, previously in file src/queue.rs:7",
}


class Breaks(unittest.TestCase):
    def test_only_one_entry_of_the_top_section_announces_a_break(self) -> None:
        entries = announcements(CHANGELOG)
        for check, sample in SAMPLES.items():
            for name in ("Queue.put", "Queue.pause", "Queue.purge", "Lock.put", "Lock.release"):
                owner, member = name.split(".")
                with self.subTest(check=check, name=name):
                    (found,) = READERS[check](sample.format(owner=owner, member=member))
                    self.assertEqual(is_announced(found, entries), name == "Queue.put")

    def test_a_text_that_names_nothing_is_not_announced(self) -> None:
        (found,) = READERS["schemas"]("a.proto:3:1:syntax error")
        self.assertFalse(is_announced(found, announcements(CHANGELOG)))


if __name__ == "__main__":
    unittest.main()
