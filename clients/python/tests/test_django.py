"""A project from `django-admin startproject`, with the settings of the guide.

It runs on this Python, and on `DJANGO_6_PYTHON`, which has Django's own tasks framework.
"""

import os
import re
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from harness import WAIT, until

from conclave import Client
from conclave.testing import Cluster

GUIDE = (Path(__file__).parents[3] / "docs/integrations/django.md").read_text("utf-8")
BLOCKS = re.findall(r"^```python\n(.*?)^```", GUIDE, re.M | re.S)
# postgres/tests runs the two that need PostgreSQL.
SETTINGS, TASKS, USE, ATOMIC, _, _, PROGRESS, TEST = BLOCKS

MORE_TASKS = """
import asyncio, os, pathlib, time
from django.db import connection
from django.utils import timezone

@task(takes_context=True)
def describe(context, *args, **kwargs):
    return [context.attempt, context.task_result.id, args, kwargs]

@task
async def count_users():
    assert timezone.get_current_timezone_name() == "UTC"
    return await User.objects.acount()

@task
def fail(message):
    raise KeyError(message) from OSError("the cause")

@task
def text(given, length):
    return "x" * length

@task
def break_connection():
    timezone.activate("Asia/Kolkata")
    User.objects.count()
    connection.connection.close()

@task
async def resume():
    job = conclave.tasks.current()
    seen = [*(job.progress or []), [job.attempt, job.snoozes, job.last_attempt]]
    job.set_progress(seen)
    if len(seen) < 3:
        raise OSError if job.snoozes else conclave.Snooze(600)
    return seen

@task
def wait():
    pathlib.Path("started").touch()
    wait.get_backend().client.counter("never").wait(1)

@task
def hold():
    pathlib.Path("started").touch()
    while not os.path.exists("go"):
        time.sleep(0.02)
"""
PRELUDE = """
import datetime, subprocess, sys
from django.utils import timezone
from django.tasks import default_task_backend as backend, signals
from django.tasks.exceptions import TaskResultDoesNotExist
from shop.tasks import *

def drain():
    return subprocess.run([sys.executable, "manage.py", "conclave_worker", "--drain"]).returncode

def raises(kind, call):
    try:
        call()
    except kind as error:
        return str(error) or True
"""


class Project:
    def __init__(self, python: str, directory: Path, cluster: Cluster, prefix: str) -> None:
        self.python, self.directory, self.queue = python, directory, f"{prefix}default"
        self._environment = os.environ | cluster.environment
        # Django 5 has no `django.tasks`.
        self._package = "django_tasks" if python == sys.executable else "django.tasks"
        self._run("-m", "django", "startproject", "shop", ".")
        self.configure(SETTINGS + f"TASKS['default']['OPTIONS'] = {{'queue_prefix': {prefix!r}}}")
        (directory / "shop/tasks.py").write_text(self._adapt(TASKS + PROGRESS + MORE_TASKS))

    def configure(self, settings: str) -> None:
        with (self.directory / "shop/settings.py").open("a") as file:
            file.write(f"\n{settings}\n")

    def migrate(self) -> None:
        self._run("manage.py", "migrate")

    def run_tests(self, source: str) -> None:
        (self.directory / "shop/tests.py").write_text(self._adapt(source))
        self._run("manage.py", "test", "shop.tests")

    def shell(self, program: str) -> str:
        source = PRELUDE + textwrap.dedent(program)
        (self.directory / "script.py").write_text(self._adapt(source))
        return self._run("manage.py", "shell", "-v0", "-c", "import script")

    @contextmanager
    def worker(self, *flags: str) -> Iterator[subprocess.Popen[str]]:
        command = [self.python, "manage.py", "conclave_worker", *flags]
        with subprocess.Popen(
            command, cwd=self.directory, env=self._environment, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def _adapt(self, source: str) -> str:
        return source.replace("django.tasks", self._package)

    def _run(self, *arguments: str) -> str:
        command = [self.python, *arguments]
        return subprocess.check_output(
            command, cwd=self.directory, env=self._environment, text=True, timeout=2 * WAIT
        ).strip()


@pytest.fixture(params=["backport", "django-6"])
def project(request: pytest.FixtureRequest, tmp_path: Path, cluster: Cluster, name: str) -> Project:
    python = sys.executable if request.param == "backport" else os.environ.get("DJANGO_6_PYTHON")
    if python is None:
        assert "CI" not in os.environ, "DJANGO_6_PYTHON is not set"
        pytest.skip("DJANGO_6_PYTHON is not set; see .ci/python")
    return Project(python, tmp_path, cluster, f"{name}.")


def test_the_guides_test(project: Project, client: Client) -> None:
    client.queue(project.queue).put("not in the test's cluster")
    project.run_tests(TEST.replace("TestCase", "TransactionTestCase"))
    assert client.queue(project.queue).stats().ready == 1


def test_a_drain_keeps_the_transaction_of_a_test_case(project: Project) -> None:
    # Django never closes a database that is in memory.
    project.configure("DATABASES['default']['TEST'] = {'NAME': 'test.sqlite3'}")
    project.run_tests(TEST)


def test_the_guide(project: Project, client: Client) -> None:
    project.migrate()
    project.shell('User.objects.create(username="ann")\nuser = User.objects.get()\n' + USE)
    failing = "assert raises(Exception, lambda: sign_up('ann'))"
    project.shell(f"{ATOMIC}{failing}\nsign_up('bob')")
    stats = client.queue(project.queue).stats()
    assert (stats.ready, stats.delayed) == (2, 1)
    with project.worker("--drain", "--processes", "2") as worker:
        assert worker.communicate(timeout=WAIT)[1].count("task shop.tasks.welcome") == 2
    assert worker.returncode == 0


def test_a_task_follows_its_transaction(project: Project) -> None:
    project.configure("DATABASES['other'] = DATABASES['default'] | {'NAME': 'other.sqlite3'}")
    project.migrate()
    waiting = project.shell(f"""
        from asgiref.sync import async_to_sync
        from django.db import transaction
        from conclave.django import TaskResultUnavailable
        queue = backend.client.queue({project.queue!r})
        with transaction.atomic():
            kept = async_to_sync(describe.aenqueue)("kept")
            for database in "default", "other":
                with transaction.atomic(database):
                    lost = describe.enqueue("lost")
                    transaction.set_rollback(True, database)
            with transaction.atomic("other"):
                describe.enqueue("both")
            kept.refresh()
            assert kept.status == "READY" and not queue.stats().ready
            assert raises(TaskResultUnavailable, lambda: backend.get_result(kept.id))
            assert raises(TypeError, lambda: describe.enqueue([{{7: 100}}]))
        assert queue.stats().ready == 2 and drain() == 0
        assert raises(TaskResultUnavailable, lambda: backend.get_result(lost.id))
        kept.refresh()
        assert kept.return_value == [1, kept.id, ["kept"], {{}}]
        print(kept.id)
    """)
    assert project.shell(f"print(backend.get_result({waiting!r}).status)") == "SUCCESSFUL"


def test_a_transaction_without_atomic_is_refused(project: Project) -> None:
    project.shell(f"""
        from django.db import connection, transaction
        refusal = lambda: raises(transaction.TransactionManagementError, describe.enqueue)
        transaction.set_autocommit(False)
        assert "autocommit" in refusal()
        with transaction.atomic():
            describe.enqueue()
        transaction.commit()
        transaction.set_autocommit(True)
        connection.close()
        connection.settings_dict["AUTOCOMMIT"] = False
        with transaction.atomic():
            assert refusal()
        assert backend.client.queue({project.queue!r}).stats().ready == 1
    """)


def test_a_test_case_has_pending_tasks(project: Project) -> None:
    project.run_tests(
        TEST
        + textwrap.indent(
            textwrap.dedent("""
                def test_follow_ups_run_once(self):
                    from shop.tasks import remind_all
                    User.objects.create(username="ann")
                    with self.captureOnCommitCallbacks(execute=True):
                        remind_all.enqueue()
                        self.assertEqual(drain(default_task_backend).completed, 2)
                    self.assertEqual(drain(default_task_backend).completed, 0)

                async def test_async(self):
                    from conclave.testing import adrain
                    from shop.tasks import text
                    await text.aenqueue("", 1)
                    self.assertEqual((await adrain(default_task_backend)).completed, 1)

                def test_the_command(self):
                    from django.core.management import call_command
                    from shop.tasks import text
                    result = text.enqueue("", 1)
                    call_command("conclave_worker", drain=True)
                    result.refresh()
                    self.assertEqual(result.return_value, "x")
            """),
            "    ",
        )
    )


def test_a_task_whose_wait_a_shutdown_ends_is_given_back(project: Project, client: Client) -> None:
    project.shell("wait.enqueue()")
    with project.worker("--stop-timeout", "0") as worker:
        until((project.directory / "started").exists)
        worker.terminate()
        assert worker.wait(WAIT) == 0
    assert client.queue(project.queue).take(wait=WAIT)[0].attempt == 1


def test_a_naive_time_is_in_the_projects_zone(project: Project, client: Client) -> None:
    project.configure("USE_TZ, TIME_ZONE = False, 'Asia/Tokyo'")
    project.shell("fail.using(run_after=timezone.now() + datetime.timedelta(hours=1)).enqueue('')")
    assert client.queue(project.queue).stats().delayed == 1


def test_results(project: Project) -> None:
    project.migrate()
    project.shell("""
        seen = []
        receiver = lambda task_result, **_: seen.append(task_result.id)
        signals.task_enqueued.connect(receiver)
        low = describe.using(priority=-100).enqueue(1, "é", a=(2,))
        broken, counted = break_connection.enqueue(), count_users.enqueue()
        failed = fail.enqueue("a\\n" + "é" * 5000)
        large, larger = text.enqueue("y" * 100_000, 5), text.enqueue("y", 100_000)
        assert seen[0] == low.id and backend.get_result(low.id).status == "READY"
        assert raises(TypeError, lambda: describe.enqueue(object()))
        assert drain() == 1

        low = describe.get_result(low.id)
        assert low.return_value == [1, low.id, [1, "é"], {"a": [2]}], low
        assert (low.args, low.kwargs, low.task.priority) == ([1, "é"], {"a": [2]}, -100)
        for result in broken, counted, failed, large, larger:
            result.refresh()
            assert result.enqueued_at <= result.started_at <= result.finished_at <= low.started_at
        assert (counted.return_value, large.return_value) == (0, "xxxxx")
        assert larger.status == "SUCCESSFUL"
        assert "64 KiB" in raises(ValueError, lambda: larger.return_value)
        [error] = failed.errors
        assert (failed.status, failed.attempts, error.exception_class) == ("FAILED", 1, KeyError)
        assert len(failed.worker_ids[0]) > 3
        assert " in fail\\ncaused by: OSError: the cause" in error.traceback, error

        number = low.id.partition("-")[0]
        for wrong in "", "x", "9" * 30, "99999999", number, number + "-00", f"0{low.id}", "é":
            assert raises(TaskResultDoesNotExist, lambda: backend.get_result(wrong)), wrong
    """)


def test_a_result_is_the_first_call_or_its_task_is_gone(project: Project) -> None:
    result = project.shell("print(fail.enqueue('x').id)")
    project.shell(f"""
        for _ in range(20):
            backend.client.close()
            assert backend.get_result({result!r}).status == "READY"
        del sys.modules["shop.tasks"].fail
        assert raises(TaskResultDoesNotExist, lambda: backend.get_result({result!r}))
    """)


def test_only_tasks_run(project: Project, client: Client, cluster: Cluster) -> None:
    queue = client.queue(project.queue)
    unknown = {
        '{"task": "this.x"}': "its module is in no installed app",
        '{"task": "os.getpid"}': "the module has no such @task",
        '{"task": "shop.gone.x"}': "No module named 'shop.gone'",
        '{"task": "shop.tasks.fail", "args": {"x": 1}}': "unexpected keyword argument 'x'",
        '{"task": "shop.tasks.fail", "positional": [1, 2]}': "too many positional arguments",
        '{"task": ""}': "unknown task",
    }
    cases = {
        '{"task": "shop.tasks.fail"}': "missing a required argument",
        '{"task": "shop.tasks.fail", "priority": 1000}': "priority",
        "[]": "the body is not a task",
    }
    numbers = [queue.put(body) for body in cases]
    retried = [queue.put(body, attempts=3) for body in unknown]
    queue.configure(backoff=0.001)
    foreign = queue.put(
        '{"task": "shop.tasks.text", "args": {"given": 0, "length": 1}}', keep_result=60
    )
    assert project.shell(f"drain(); print(backend.get_result({foreign}).return_value)") == "x"
    for number, message in zip(numbers, cases.values(), strict=True):
        with pytest.raises(Exception, match=f"(?s)is dead: .*{message}"):
            queue.result(number, wait=0)
    for number, message in zip(retried, unknown.values(), strict=True):
        assert (status := queue.job(number).status()) and message in status.error
        assert (status.status, status.attempts) == ("retrying", 1)


def test_progress_and_snoozes(project: Project) -> None:
    project.migrate()
    project.configure("TASKS['default']['OPTIONS'] |= {'attempts': 2}")
    project.shell(f"""
        from conclave.testing import drain as run_all
        for name in "ann", "bob":
            User.objects.create(username=name)
        resumed, reminded = resume.enqueue(), remind_all.enqueue()
        assert len(run_all(backend).errors) == 1
        resumed.refresh(), reminded.refresh()
        assert resumed.return_value == [[1, 0, False], [1, 1, False], [2, 1, True]], resumed
        assert reminded.status == "SUCCESSFUL"
        queue = backend.client.queue({project.queue!r})
        assert len(queue.find(finished=True, body_contains="welcome")) == 2
    """)


def test_attempts_and_a_lost_worker(project: Project, client: Client) -> None:
    project.configure("TASKS['default']['OPTIONS'] |= {'ttl': 8, 'ATTEMPTS': 2}")
    client.queue(project.queue).configure(backoff=0.001)
    held, failed = project.shell("print(hold.enqueue().id, fail.enqueue('x').id)").split()
    with project.worker():
        until((project.directory / "started").exists)
        shown = f"it = backend.get_result({held!r}); print(it.status, bool(it.started_at))"
        assert project.shell(shown) == "RUNNING True"
    (project.directory / "go").touch()
    with project.worker() as worker:
        client.queue(project.queue).result(int(held.partition("-")[0]), wait=WAIT)
        until(lambda: client.queue(project.queue).stats().dead)
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(WAIT) == 0
    shown = project.shell(
        f"for it in map(backend.get_result, {[held, failed]}): print(it.status, it.attempts)"
    )
    assert shown.split() == ["SUCCESSFUL", "2", "FAILED", "2"]


def test_a_wrong_setting_or_flag_is_named(project: Project) -> None:
    for setting, flags, message in [
        ("", ["--queues", "mail"], "is not in the setting QUEUES"),
        ("", ["--backend", "other"], "set TASKS['other']['BACKEND']"),
        ("TASKS['default']['OPTIONS'] = {'retries': 1}", [], "unknown options: retries"),
        ("TASKS['default']['OPTIONS'] = {'database': 'x'}", [], "a key of DATABASES, not 'x'"),
        ("TASKS['default']['OPTIONS'] = {'database': 'default'}", [], "PostgreSQL, not sqlite"),
    ]:
        project.configure(setting)
        with project.worker(*flags) as worker:
            assert message in worker.communicate(timeout=WAIT)[1]
        assert worker.returncode != 0
