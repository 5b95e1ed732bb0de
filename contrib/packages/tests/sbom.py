"""Checks a bill of materials against CycloneDX's schema, and against the unpacked tarball.

usage: sbom.py BILL MACHINE DIRECTORY
"""

import json
import re
import sys
from pathlib import Path

from cyclonedx.model.bom import Bom
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

text = Path(sys.argv[1]).read_text()
machine = sys.argv[2]
program = Path(sys.argv[3], "bin/conclave").read_bytes().decode("latin-1")
licenses = Path(sys.argv[3], "share/doc/conclave/LICENSE-THIRD-PARTY").read_text(errors="replace")

error = JsonStrictValidator(SchemaVersion.V1_6).validate_str(text)
assert error is None, error
bom = Bom.from_json(json.loads(text))
assert f"{machine}-unknown-linux-gnu" in {item.value for item in bom.metadata.properties}, (
    "another machine's bill"
)
assert not re.search(r"file:///|repository_url", text), "a path or a registry of the build machine"

for component in bom.components:
    assert component.version and component.purl and component.licenses, (
        f"{component.name} is incomplete"
    )

references = {component.bom_ref.value for component in bom.components}
needed = {child.ref.value for parent in bom.dependencies for child in parent.dependencies}
assert references == needed, f"the graph and the list differ in {references ^ needed}"

# Only the crates from crates.io have hashes.
crates = {(component.name, component.version) for component in bom.components if component.hashes}
licensed = set(re.findall(r"^==== (\S+) (\S+) .* on crates\.io$", licenses, re.MULTILINE))
assert crates == licensed, f"the bill and the licenses differ in {crates ^ licensed}"

# A crate that can panic leaves the paths of its source files in the program.
linked = set(re.findall(r"-[0-9a-f]{16}/([\w-]+?)-(\d+\.\d+\.\d+[^/]*)/src/", program))
assert linked, "the program names no crates"
assert linked <= crates, f"the bill lacks {linked - crates}"

versions = {component.name: component.version for component in bom.components}
assert f"package glibc {versions['glibc']}\n" in licenses, "the licenses name another glibc"
assert f'litHtmlVersions??=[]).push("{versions["lit-html"]}")' in program, (
    "the console has another lit-html"
)
print(f"{machine}: {len(references)} components")
