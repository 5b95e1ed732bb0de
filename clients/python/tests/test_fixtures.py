"""The pytest plugin, in test runs of its own."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from harness import WAIT, until

from conclave.testing import Cluster


@contextmanager
def pytest_run(
    directory: Path, tests: str, *flags: str, **variables: str
) -> Iterator[subprocess.Popen[bytes]]:
    (directory / "test_it.py").write_text(tests)
    (directory / "data").mkdir()
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("PYTEST_")}
    environment = inherited | variables | {"TMPDIR": str(directory / "data")}
    # Loading every installed plugin would take most of the time.
    plugins = ["--disable-plugin-autoload", "-pconclave.pytest_plugin", "-ppytest_timeout"]
    command = [sys.executable, "-m", "pytest", "-q", "--assert=plain", *plugins, *flags]
    with subprocess.Popen(command, cwd=directory, env=environment, process_group=0) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


ENVIRONMENT = """
import conclave, os, subprocess, sys

def test_inside(conclave_client, conclave_environment, conclave_cluster):
    assert conclave_environment == conclave_cluster.environment
    with conclave.connect() as client:
        client.counter("n").add()
    program = "import conclave; conclave.connect().counter('n').add()"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=30)
    subprocess.run([conclave_cluster.binary, "counter", "add", "n", "1"], check=True, timeout=30)
    assert conclave_client.counter("n").get() == 3
    assert os.environ["CONCLAVE_BINARY"]

def test_afterwards():
    assert os.environ["CONCLAVE_ENDPOINTS"] == os.environ["CONCLAVE_USER"] == "not valid:at all"
"""


def test_the_environment_leads_to_the_test_cluster(cluster: Cluster, tmp_path: Path) -> None:
    names = ["ENDPOINTS", "NAMESPACE", "USER", "CACERT", "CERT", "KEY", "AUTH_JWT_TOKEN_FILE"]
    variables = {f"CONCLAVE_{it}": "not valid:at all" for it in names}
    with pytest_run(tmp_path, ENVIRONMENT, CONCLAVE_BINARY=cluster.binary, **variables) as process:
        assert process.wait(2 * WAIT) == 0
    assert not list(tmp_path.glob("data/conclave-*"))


ISOLATION = """
import conclave.tasks, pytest

app = conclave.tasks.App(queue="tasks")

@pytest.mark.parametrize("run", [1, 2])
def test_it(conclave_client, conclave_fresh_client, run):
    assert conclave_client.counter("n").add() == run
    assert conclave_fresh_client.counter("n").add() == 1
    assert app.client.counter("n").add() == 2
"""


def test_only_the_fresh_fixtures_start_empty(tmp_path: Path) -> None:
    with pytest_run(tmp_path, ISOLATION) as process:
        assert process.wait(2 * WAIT) == 0
    assert not list(tmp_path.glob("data/conclave-*"))


LEFT_RUNNING = """
import conclave, pytest, threading

@pytest.mark.parametrize("fixture", ["conclave_fresh_cluster", "conclave_environment"])
def test_it(request, fixture):
    request.getfixturevalue(fixture)
    client = conclave.connect()
    threading.Thread(target=client.queue("q").work, args=[print]).start()
    lead = client.election("e").lead
    threading.Thread(target=lead, args=[lambda it: it.wait_stepping_down()]).start()
    assert not client.timestamp()
"""


def test_pytest_exits_although_a_test_leaves_threads(tmp_path: Path) -> None:
    with pytest_run(tmp_path, LEFT_RUNNING) as process:
        assert process.wait(2 * WAIT) == 1


def test_as_default_restores_the_environment(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONCLAVE_NAMESPACE", "staging/")
    before = dict(os.environ)
    with cluster.as_default():
        assert "CONCLAVE_NAMESPACE" not in os.environ
        assert os.environ["CONCLAVE_ENDPOINTS"] == cluster.endpoints[0]
    assert dict(os.environ) == before


def test_the_guide_to_testing(tmp_path: Path) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/testing.md").read_text("utf-8")
    tests = "\n".join(re.findall(r"^```python\n(.*?)^```", page, re.M | re.S))
    with pytest_run(tmp_path, tests) as process:
        assert process.wait(2 * WAIT) == 0


DYING = """
import json, os, signal, time, pytest

@pytest.mark.timeout({timeout}, method="thread", func_only=True)
def test_it(conclave_cluster):
    with open("cluster.json", "w") as file:
        json.dump([conclave_cluster.endpoints[0], conclave_cluster.pids[0]], file)
    {ending}
    time.sleep(80)
"""
KILL = "os.kill(os.getpid(), signal.SIGKILL)"
PAUSE = "os.kill(conclave_cluster.pids[0], signal.SIGSTOP)"


def is_listening(endpoint: str) -> bool:
    host, port = endpoint.split(":")
    with suppress(ConnectionError), socket.create_connection((host, int(port)), WAIT):
        return True
    return False


@pytest.mark.parametrize(
    ("ending", "flags"),
    [
        pytest.param(KILL, [], id="kill"),
        pytest.param("os.killpg(0, signal.SIGKILL)", [], id="kill-group"),
        pytest.param("pass", [], id="timeout"),
        pytest.param(KILL, ["-pxdist.plugin", "-n1", "--max-worker-restart=0"], id="xdist"),
        pytest.param(f"os.fork() and {KILL}", [], id="forked-child"),
        pytest.param(f"{PAUSE}; {KILL}", [], id="paused-server"),
    ],
)
def test_the_server_ends_with_pytest(tmp_path: Path, ending: str, flags: list[str]) -> None:
    tests = DYING.format(ending=ending, timeout=2 if ending == "pass" else 0)
    with pytest_run(tmp_path, tests, *flags):
        record = tmp_path / "cluster.json"
        until(lambda: record.exists() and record.read_text())
        # pytest is not reaped meanwhile, so its process ID stays in use.
        until(lambda: not list(tmp_path.glob("data/conclave-*")))
        endpoint, pid = json.loads(record.read_text())
        assert not is_listening(endpoint)
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


def test_a_cluster_outlives_the_thread_that_started_it() -> None:
    with ThreadPoolExecutor() as threads:
        starting = threads.submit(Cluster)
    with starting.result() as cluster, cluster.connect() as client:
        assert client.session().wait_lost(1) is None
        assert client.timestamp()
    assert not is_listening(cluster.endpoints[0])


@pytest.mark.parametrize("program", ["#!/bin/sh\necho no such luck; exit 3", "no such luck"])
def test_a_failed_start_is_reported_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str
) -> None:
    binary = tmp_path / "broken"
    binary.write_text(program)
    binary.chmod(0o700)
    monkeypatch.setenv("CONCLAVE_BINARY", str(binary))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(RuntimeError, match=r"no such luck|Exec format error"):
        Cluster()
    assert list(tmp_path.iterdir()) == [binary]
