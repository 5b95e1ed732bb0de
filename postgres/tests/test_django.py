"""Django's backend with the option `database`, in a project with the examples of its guide."""

import sys
from pathlib import Path

import pytest
from conftest import StartRelay
from manual import example
from servers import BINARY, Cluster, Database, Postgres, run

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "shop"]
server = {{"ENGINE": "django.db.backends.postgresql", "HOST": "{}", "PORT": {}, "USER": "postgres"}}
DATABASES = {{"default": server | {{"NAME": "{}"}}, "other": server | {{"NAME": "postgres"}}}}
"""
MORE_SETTINGS = """
TASKS["default"]["OPTIONS"] |= {"attempts": 2, "queue_prefix": "shop."}
TASKS["default"]["QUEUES"] = ["default", "mail"]
TASKS["brief"] = TASKS["default"] | {"OPTIONS": {"database": "default", "keep_result": 0}}
TASKS["any"] = TASKS["default"] | {"QUEUES": []}
TASKS["direct"] = TASKS["default"] | {"OPTIONS": {"queue_prefix": "shop."}}
"""
MORE_TASKS = """
@task(takes_context=True, priority=7, queue_name="mail")
async def describe(context, text):
    return [context.task_result.id, text]

@task
def fail():
    raise KeyError

@task
def welcome_later(user_id):
    return welcome.enqueue(user_id).id
"""
APPLICATION = """
import datetime, django, pytest, sys
django.setup()
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import connection
from django.utils import timezone
from django_tasks import default_task_backend as backend, task_backends
from django_tasks.exceptions import TaskResultDoesNotExist
from servers import BINARY, eventually, run
import conclave.postgres
from conclave.django import TaskResultUnavailable
from shop.tasks import *
EXAMPLE

def raises(kind, call, *args):
    with pytest.raises(kind):
        call(*args)

def count_rows():
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM conclave.outbox")
        return cursor.fetchone()[0]

with transaction.atomic():
    lost = [sign_up("bob"), async_to_sync(describe.aenqueue)("")]
    expired = fail.using(backend="brief").enqueue()
    conclave.postgres.enqueue(connection, conclave.NewJob("shop.default", "no task"))
    transaction.set_rollback(True)
with transaction.atomic():
    ann, failed = sign_up("ann"), fail.enqueue()
    described = async_to_sync(describe.aenqueue)("\\0 \\ud800 %s")
    raises(TaskResultUnavailable, backend.get_result, ann.id)
    ann.refresh(), async_to_sync(ann.arefresh)()
    assert ann.status == "READY"
with transaction.atomic(using="other"):
    later = fail.using(run_after=timezone.now() + datetime.timedelta(days=1)).enqueue()
    transaction.set_rollback(True, using="other")
eventually(lambda: count_rows() == 0)

default = backend.client.queue("shop.default")
default.configure(backoff=0.001, jitter_percent=1)
assert (default.stats().ready, default.stats().delayed) == (2, 1)
assert backend.get_result(later.id).task.run_after == later.task.run_after
eventually(lambda: work() and default.stats().dead)
for result in ann, failed, described:
    result.refresh()
assert ann.return_value == "welcome, ann"
assert (failed.status, failed.attempts) == ("FAILED", 2)
assert described.return_value == [described.id, "\\0 \\ud800 %s"]
assert describe.get_result(described.id).task.priority == 7
assert len(backend.client.queue("shop.mail").find(finished=True)) == 1

for result in lost:
    raises(TaskResultUnavailable, backend.get_result, result.id)
raises(TaskResultUnavailable, expired.refresh)
raises(ImproperlyConfigured, task_backends["any"].get_result, ann.id)
assert task_backends["direct"].get_result(ann.id).status == "SUCCESSFUL"
[job] = default.find(key=later.id.partition("-")[2])
mistyped = later.id[:-1] + ("1" if later.id.endswith("0") else "0")
for wrong in "0", "0-", mistyped, str(job.number), f"{job.number}{later.id[1:]}":
    raises(TaskResultDoesNotExist, backend.get_result, wrong)
default.cancel(job.number)
raises(TaskResultDoesNotExist, backend.get_result, later.id)

# After a restore, a row can become a job again. Its former number is then free, or another job's.
show, mail = backend._show, backend.client.queue("shop.mail")
for other in None, show(default.put("another job")):
    again = describe.enqueue("")
    eventually(lambda: count_rows() == 0)
    backend.get_result(again.id)
    [former] = mail.find(key=again.id.partition("-")[2])
    run(BINARY, "queue", "purge", "shop.mail")
    mail.put(former.body, key=former.key)
    backend._show = lambda number: other if number == former.number else show(number)
    assert backend.get_result(again.id).status == "READY"

# A job that was found needs no further search, even if it was kept without its key.
conclave.Queue.find = None
backend._show = lambda number: (info := show(number)) | {"job": info["job"] | {"key": ""}}
assert backend.get_result(ann.id).status == "SUCCESSFUL"
"""
WORKER = """
import subprocess
def work():
    return subprocess.run([sys.executable, "-m", "django", "conclave_worker", "--drain"])
"""
MORE_TESTS = """
    def test_a_task_enqueues_another(self):
        result = welcome_later.enqueue(User.objects.create(username="bob").pk)
        self.assertEqual(drain(default_task_backend).completed, 2)
        result.refresh()
        self.assertEqual(welcome.get_result(result.return_value).return_value, "welcome, bob")

    async def test_async(self):
        await describe.aenqueue("")
        self.assertEqual((await adrain(default_task_backend)).completed, 1)
        await welcome_later.aenqueue((await User.objects.acreate(username="cat")).pk)
        self.assertEqual((await sync_to_async(drain)(default_task_backend)).completed, 2)

from asgiref.sync import sync_to_async
from conclave.testing import adrain
from shop.tasks import describe, welcome_later
"""


def guide(containing: str) -> str:
    """Django 5 has no `django.tasks`."""
    return example(containing, "integrations/django").replace("django.tasks", "django_tasks")


@pytest.fixture
def site(postgres: Postgres, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Database:
    """Makes a project the current directory, and returns its database, which has no schema yet."""
    db = postgres.create()
    settings = SETTINGS.format(postgres.directory, postgres.port, db.name)
    files = {
        "settings.py": settings + guide("INSTALLED_APPS") + guide('"database"') + MORE_SETTINGS,
        "shop/__init__.py": "",
        "shop/migrations/__init__.py": "",
        "shop/migrations/0001_conclave.py": guide("class Migration"),
        "shop/migrations/conclave.sql": run(BINARY, "postgres", "schema"),
        "shop/tasks.py": guide("def welcome") + MORE_TASKS,
        "shop/tests.py": guide("class WelcomeTest") + MORE_TESTS,
    }
    (tmp_path / "shop/migrations").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    return db


def test_exactly_the_committed_tasks_run(
    site: Database, cluster: Cluster, relay: StartRelay
) -> None:
    run(sys.executable, "-m", "django", "migrate")
    relay(url=site.url("postgres"))
    run(sys.executable, "-c", APPLICATION.replace("EXAMPLE", guide("return welcome.") + WORKER))


def test_a_test_case_needs_no_relay(site: Database) -> None:
    run(sys.executable, "-m", "django", "test", "shop.tests")
