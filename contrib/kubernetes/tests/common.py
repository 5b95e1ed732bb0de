"""Names and helpers for all the tests."""

import os
import subprocess
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
BINARY = os.environ["CONCLAVE_BINARY"]
LAST_RELEASE = os.environ["LAST_RELEASE"]
LAST_RELEASE_COMMIT = os.environ["LAST_RELEASE_COMMIT"]
MANUAL = (REPOSITORY / "docs/operating/kubernetes.md").read_text()
LOGINS = (REPOSITORY / "docs/operating/logins.md").read_text()
NAMESPACE = "coordination"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
SUBNET = "10.244.0"

Object = dict[str, Any]


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, f"{command} failed: {done.stdout}{done.stderr}"
    return done.stdout
