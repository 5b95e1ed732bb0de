"""The complete programs that users copy, through a transfer, a lost session and SIGTERM."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness import WAIT, contenders, post, python, run, until

from conclave import Client
from conclave.testing import Cluster

HERE = Path(__file__).parents[1]
README = (HERE / "README.md").read_text("utf-8")
FILES = dict(re.findall(r"^```python\n# (\S+)\n(.*?)^```", README, re.M | re.S))
PROGRAMS = FILES | {it.name: it.read_text("utf-8") for it in HERE.glob("examples/*.py")}
# Only a leader that steps down by itself hands over before the test's timeout.
WITHIN = 3600


def program(file: str, name: str) -> str:
    return re.sub('"(mail|scheduler|shards)"', repr(name), PROGRAMS[file])


def revoke_session(cluster: Cluster, process: subprocess.Popen[str]) -> None:
    sessions = post(cluster.endpoints[0], "/v1/session/list")["sessions"]
    [session] = [it for it in sessions if it["name"].endswith(f"/{process.pid}")]
    post(cluster.endpoints[0], "/v3/lease/revoke", ID=session["session_id"])


def terminate(process: subprocess.Popen[str]) -> None:
    process.terminate()
    _, errors = process.communicate(timeout=WAIT)
    assert process.returncode == 0, errors


@pytest.mark.parametrize("file", ["standby.py", "scheduler.py"])
def test_leader(cluster: Cluster, client: Client, name: str, file: str) -> None:
    election, code = client.election(name), program(file, name)
    with python(cluster, "-c", code, "east") as east:
        until(election.leader)
        with python(cluster, "-c", code, "west") as west:
            until(lambda: contenders(cluster, name) == 2)
            assert election.transfer("west", WITHIN).value == b"west"
            until(lambda: contenders(cluster, name) == 2)
            revoke_session(cluster, west)
            until(lambda: contenders(cluster, name) == 2)
            terminate(east)
            assert (leader := election.leader()) and leader.value == b"west"
            terminate(west)
    assert contenders(cluster, name) == 0


def test_shards(cluster: Cluster, client: Client, name: str) -> None:
    slots, code = client.slots(name, 16), program("shards.py", name)

    def shares() -> list[int]:
        return [len(member.slots) for member in slots.members()]

    with python(cluster, "-c", code, "east") as east, python(cluster, "-c", code, "west") as west:
        until(lambda: shares() == [8, 8])
        index = next(it.slots[0] for it in slots.members() if it.value == b"east")
        assert slots.transfer(index, "west", WITHIN).value == b"west"
        revoke_session(cluster, west)
        until(lambda: len(shares()) == 2)
        terminate(east)
        until(lambda: shares() == [16])
        terminate(west)
    assert not shares()


@pytest.mark.parametrize("file", ["worker.py", "mail.py", "tasks.py"])
def test_worker(cluster: Cluster, client: Client, name: str, file: str) -> None:
    queue, body = client.queue(name), '{"task": "greet", "args": {"name": "ann", "times": 1}}'
    with python(cluster, "-c", program(file, name), "work", name) as worker:
        queue.result(queue.put(body, keep_result=600), wait=WAIT)
        revoke_session(cluster, worker)
        queue.result(queue.put(body, keep_result=600), wait=WAIT)
        terminate(worker)


def test_the_readmes_timestamp(cluster: Cluster, client: Client) -> None:
    assert client.timestamp() < int(run(cluster, FILES["clock.py"]))


def test_the_readmes_tests(tmp_path: Path) -> None:
    for file, code in FILES.items():
        (tmp_path / file).write_text(code)
    environment = {k: v for k, v in os.environ.items() if not k.startswith("PYTEST_")}
    command = [sys.executable, "-m", "pytest", "-q"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True, timeout=2 * WAIT)
