import signal
from pathlib import Path

import pytest
from harness import WAIT, contenders, line, python, until

from conclave import Client
from conclave.testing import Cluster

EXAMPLES = Path(__file__).parent.parent / "examples"
# A shell starts background jobs with SIGINT ignored.
PRELUDE = """
import conclave, os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
name = sys.argv[1]
"""

FORK = """
import multiprocessing, threading
client = conclave.connect()
parent = client.session().id

def add(_):
    with client.lock(name + "b"):
        client.counter(name).set(client.counter(name).get() + 1)
    return client.session().id

with client, client.lock(name) as grant:
    threading.Thread(target=client.counter(name).wait, args=[40]).start()
    if (child := os.fork()) == 0:
        assert grant.lost.reason == "forked"
        try:
            grant.release()
        except conclave.Error as error:
            # Leaves both blocks, and runs the exit handlers.
            sys.exit(error.reason != "FORKED")
    assert os.waitpid(child, 0)[1] == 0
    with multiprocessing.get_context("fork").Pool(4) as pool:
        assert parent not in pool.map(add, range(40))
    print(client.counter(name).get(), client.is_held(name, grant.token))
"""


def test_forked_children_have_their_own_sessions(cluster: Cluster, name: str) -> None:
    with python(cluster, "-Wignore::DeprecationWarning", "-c", PRELUDE + FORK, name) as process:
        assert process.communicate(timeout=WAIT) == ("40 True\n", "")


INTERRUPTED = """
client = conclave.connect(ttl=600)
try:
    with client.lock(name):
        print("held", flush=True)
        while True:
            __import__("time").sleep(0.01)
except KeyboardInterrupt:
    # Without closing the client.
    os._exit(0)
"""


def test_ctrl_c_leaves_neither_a_waiter_nor_a_holder(cluster: Cluster, name: str) -> None:
    with python(cluster, "-c", PRELUDE + INTERRUPTED, name) as holder:
        assert line(holder) == "held"
        with python(cluster, "-c", PRELUDE + INTERRUPTED, name) as waiter:
            until(lambda: contenders(cluster, name) == 2)
            for process, left in ((waiter, 1), (holder, 0)):
                process.send_signal(signal.SIGINT)
                assert process.wait(WAIT) == 0
                assert contenders(cluster, name) == left


LAST_OPERATION = """
import _thread

class Slow:
    # Like an operator in C during which Ctrl-C arrives.
    __neg__ = staticmethod(_thread.interrupt_main)

client, slow = conclave.connect(), Slow()
try:
    with {}:
        -slow
except KeyboardInterrupt:
    client.lock(name, wait=20).acquire()
    print("free")
"""


@pytest.mark.parametrize("manager", ["client.lock(name)", "client.lock(name).acquire()"])
def test_ctrl_c_at_the_end_of_a_block_releases(cluster: Cluster, name: str, manager: str) -> None:
    with python(cluster, "-c", PRELUDE + LAST_OPERATION.format(manager), name) as process:
        assert process.communicate(timeout=WAIT) == ("free\n", "")


def test_exiting_closes_the_session(cluster: Cluster, name: str) -> None:
    program = PRELUDE + "conclave.connect(ttl=600).lock(name).acquire()"
    with python(cluster, "-c", program, name) as process:
        assert process.communicate(timeout=WAIT) == ("", "")
    assert contenders(cluster, name) == 0


WORKER = """
def handle(job):
    print("started", flush=True)
    return input()

conclave.connect().queue(name).work(handle)
"""


def test_ctrl_c_lets_a_worker_finish(client: Client, cluster: Cluster, name: str) -> None:
    number = client.queue(name).put("x", keep_result=600)
    with python(cluster, "-c", PRELUDE + WORKER, name) as process:
        assert line(process) == "started"
        process.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in process.communicate("done\n", WAIT)[1]
    assert client.queue(name).result(number, wait=0) == b"done"


@pytest.mark.parametrize(
    ("example", "output"),
    [("lock", "deploying"), ("async_lock", "deploying"), ("worker", "sending"), ("standby", "act")],
)
def test_examples(cluster: Cluster, example: str, output: str) -> None:
    with python(cluster, str(EXAMPLES / f"{example}.py")) as process:
        assert line(process).startswith(output)
        if output == "deploying":
            assert process.wait(WAIT) == 0


OUTLIVING = """
import concurrent.futures.thread, threading

def work():
    threading.main_thread().join()
    # Unlike an address, a host name is resolved in a thread.
    with conclave.connect(os.environ["CONCLAVE_ENDPOINTS"].replace("127.0.0.1", sys.argv[2])) as it:
        stop = threading.Event()
        it.queue(name).work(lambda job: stop.set() or "done", stop=stop)

threading.Thread(target=work).start()
"""


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_worker_outlives_the_main_thread(
    client: Client, cluster: Cluster, name: str, host: str
) -> None:
    client.queue(name).configure(attempts=1)
    number = client.queue(name).put("x", keep_result=600)
    with python(cluster, "-c", PRELUDE + OUTLIVING, name, host):
        assert client.queue(name).result(number, wait=WAIT) == b"done"
