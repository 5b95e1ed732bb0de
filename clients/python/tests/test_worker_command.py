"""`python -m conclave worker`, as a process in an application's directory."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from harness import WAIT, free_port, server, until

from conclave import Client, JobFailed, connect
from conclave.testing import Cluster

APP = """
import atexit, concurrent.futures, multiprocessing, os, pathlib, signal, sys, time
import conclave.tasks

app = conclave.tasks.App(queue="tasks", ttl=float(os.environ.get("TTL", 30)), timeout=2)
assert not os.path.exists("broken")
runs_tasks = "--processes" not in sys.argv or "CONCLAVE_WORKER_PARENT" in os.environ
if "STUCK" in os.environ and runs_tasks:
    atexit.register(time.sleep, 600)
atexit.register(pathlib.Path("exited").touch)
task = app.task(queue=os.environ["QUEUE"])

@task
def hold(label: str) -> int:
    def wait():
        while not os.path.exists("go"):
            time.sleep(0.02)
    pathlib.Path(f"{label}.{os.getpid()}.started").touch()
    # Python waits for the threads of a pool when it exits.
    concurrent.futures.ThreadPoolExecutor().submit(wait).result()
    return os.getpid()

@task
async def fail() -> None:
    raise conclave.Permanent("no\\nway")

@task
def fork() -> int | None:
    def idle():
        started.set()
        # A signal just before a sleep does not end it.
        for _ in range(600):
            time.sleep(0.1)
    context = multiprocessing.get_context("fork")
    started, child = context.Event(), context.Process(target=idle)
    child.start()
    # Python discards the signals that a forked child gets before it runs.
    assert started.wait(30)
    child.terminate()
    child.join(10)
    return child.exitcode

@task
def interrupt() -> None:
    # Lets the main thread become idle.
    time.sleep(0.5)
    signal.raise_signal(signal.SIGINT)
"""
Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def start(cluster: Cluster, tmp_path: Path, name: str) -> Iterator[Start]:
    """Starts a worker in a process group of its own, with its output in the file `log`."""

    def kill(process: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def start(*arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        with (tmp_path / "log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "conclave", "worker", *arguments],
                cwd=tmp_path,
                env=os.environ | cluster.environment | {"QUEUE": name} | variables,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        stack.callback(kill, process)
        return process

    (tmp_path / "shop.py").write_text(APP)
    with ExitStack() as stack:
        yield start


def put(client: Client, queue: str, task: str, args: str = "{}") -> int:
    return client.queue(queue).put(f'{{"task": "{task}", "args": {args}}}', keep_result=600)


def hold(client: Client, queue: str, label: str) -> int:
    return put(client, queue, "hold", f'{{"label": "{label}"}}')


def holders(directory: Path, count: int, label: str = "*") -> list[int]:
    until(lambda: len(list(directory.glob(f"{label}.*.started"))) >= count)
    return [int(it.name.split(".")[1]) for it in directory.glob(f"{label}.*.started")]


@pytest.mark.parametrize("flags", [[], ["--processes", "2"]])
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_a_signal_lets_running_tasks_finish(
    start: Start,
    client: Client,
    name: str,
    tmp_path: Path,
    flags: list[str],
    kill: Callable[..., None],
) -> None:
    running = 2 if flags else 1
    numbers = [hold(client, name, label) for label in "abc"]
    worker = start("shop", *flags)
    assert len(set(holders(tmp_path, running))) == running
    kill(worker.pid, signal.SIGTERM)
    until(lambda: (tmp_path / "log").read_text().count("stopping after") == running)
    (tmp_path / "go").touch()
    assert worker.wait(WAIT) == 0
    assert all(client.queue(name).result(it, wait=0) for it in numbers[:running])
    assert client.queue(name).stats().ready == 3 - running


@pytest.mark.parametrize("flags", [[], ["--processes", "1"], ["--stop-timeout", "0.1"]])
def test_a_second_signal_or_the_timeout_abandons_them(
    start: Start, client: Client, name: str, tmp_path: Path, flags: list[str]
) -> None:
    hold(client, name, "a")
    worker = start("shop:app", *flags, TTL="600", STUCK="1")
    holders(tmp_path, 1)
    worker.send_signal(signal.SIGINT)
    if "--stop-timeout" not in flags:
        until(lambda: "stopping after" in (tmp_path / "log").read_text())
        worker.send_signal(signal.SIGINT)
    assert worker.wait(WAIT) == 0
    assert client.queue(name).take(wait=WAIT)[0].attempt == 1
    assert (tmp_path / "exited").exists()


def test_a_signal_to_another_thread_stops_a_worker(
    start: Start, client: Client, name: str, tmp_path: Path
) -> None:
    put(client, name, "interrupt")
    assert start("shop").wait(WAIT) == 0
    assert "stopping after" in (tmp_path / "log").read_text()


def test_a_killed_process_is_replaced_and_none_outlives_its_parent(
    start: Start, client: Client, name: str, tmp_path: Path
) -> None:
    number = hold(client, name, "a")
    worker = start("shop", "--processes", "1", TTL="8")
    [first] = holders(tmp_path, 1)
    (tmp_path / "broken").touch()
    os.kill(first, signal.SIGKILL)
    until(lambda: "exited with 64" in (tmp_path / "log").read_text())
    (tmp_path / "broken").unlink()
    [second] = set(holders(tmp_path, 2)) - {first}
    worker.kill()
    worker.wait()
    (tmp_path / "go").touch()
    assert client.queue(name).result(number, wait=WAIT) == str(second).encode()
    stat = Path(f"/proc/{second}/stat")
    with suppress(FileNotFoundError, ProcessLookupError):
        until(lambda: ") Z " in stat.read_text())


@pytest.mark.parametrize("flags", [[], ["--processes", "2"]])
def test_drain_reports_failures_in_its_exit_code(
    start: Start, client: Client, name: str, tmp_path: Path, flags: list[str]
) -> None:
    forked = put(client, name, "fork")
    assert start("shop", "--drain", *flags).wait(WAIT) == 0
    assert client.queue(name).result(forked, wait=0) == b"-15"
    failing = put(client, name, "fail")
    assert start("shop", "--drain", "--queues", f" {name}, ", *flags).wait(WAIT) == 1
    with pytest.raises(JobFailed):
        client.queue(name).result(failing, wait=0)
    assert "is dead: 'no\\nway'" in (tmp_path / "log").read_text()


def test_in_order_follows_the_list_of_queues(
    start: Start, client: Client, name: str, tmp_path: Path
) -> None:
    first = f"{name}-first"
    numbers = [put(client, queue, "fail") for queue in (name, first, first)]
    assert start("shop", "--drain", "--in-order", f"--queues={first},{name}").wait(WAIT) == 1
    died = re.findall(r"<Job (\d+) .* is dead", (tmp_path / "log").read_text())
    assert list(map(int, died)) == [*numbers[1:], numbers[0]]


def test_a_worker_waits_for_the_cluster_but_a_drain_does_not(
    start: Start, cluster: Cluster, name: str, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(APP + "app.task(queue='t', every=1, name='tick')(lambda: 1)")
    endpoint = f"127.0.0.1:{(port := free_port())}"
    worker = start("shop", CONCLAVE_ENDPOINTS=endpoint)
    assert start("shop", "--drain", CONCLAVE_ENDPOINTS=endpoint).wait(WAIT) == 69
    with server(cluster.binary, tmp_path / "data", port), connect(endpoint) as client:
        until(lambda: "task tick" in (tmp_path / "log").read_text())
        assert client.queue(name).result(put(client, name, "fork"), wait=WAIT)
    worker.terminate()
    assert worker.wait(WAIT) == 0


@pytest.mark.parametrize(
    ("arguments", "source", "message"),
    [
        ("shop.py", APP, "expected a module such as"),
        ("shops", APP, "there is no module 'shops'"),
        ("shop:task", APP, "shop:task is not a conclave.tasks.App; try shop:app"),
        ("shop --concurrency 0", APP, "expected a number from 1 to 1000"),
        ("shop --in-order", APP, "--in-order needs --queues"),
        ("shop", "import missing", "No module named 'missing'"),
        (
            "shop",
            "import conclave.tasks; app = conclave.tasks.App(queue='q')",
            "the app has no tasks",
        ),
        (
            "shop --processes 2",
            APP + "app.task(cron='daily', name='tick')(lambda: 1)",
            "the schedule 'tasks/tick' of task 'tick'",
        ),
    ],
    ids=range(8),
)
def test_a_mistake_is_named(
    start: Start, tmp_path: Path, arguments: str, source: str, message: str
) -> None:
    (tmp_path / "shop.py").write_text(source)
    assert start(*arguments.split()).wait(WAIT) == 64
    assert message in (tmp_path / "log").read_text()
