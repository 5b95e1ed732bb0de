"""The tasks of the Celery tests. A worker reads its settings from the variable SETTINGS."""

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery, Task, shared_task
from celery.worker.control import inspect_command
from kombu import Exchange, Queue
from kombu.common import Broadcast

# Children of the prefork pool inherit it.
WORKER = os.getpid()


def create(settings: dict[str, Any]) -> Any:
    app = Celery(set_as_current=True)
    app.conf.update(settings, broker_transport="conclave.celery:Transport")
    name = settings["task_default_queue"]
    if settings.get("with_exchanges"):
        topics = Exchange(f"{name}.topics", "topic")
        app.conf.task_queues = [
            Queue(name, routing_key=name),
            Queue(f"{name}.feeds", topics, "feed.#"),
            Queue(f"{name}.images", topics, "*.image"),
            Broadcast(f"{name}.all"),
        ]
    return app


def record(task: Any, label: object) -> None:
    run = {"label": label, "worker": WORKER, "time": time.time()} | task.request.delivery_info
    with open("runs", "a") as runs:
        runs.write(json.dumps(run) + "\n")


@shared_task(name="add")
def add(x: int, y: int) -> int:
    return x + y


@shared_task(name="total")
def total(numbers: list[Any]) -> int:
    return sum(total(it) if isinstance(it, list) else it for it in numbers)


@shared_task(name="text")
def text(size: int) -> str:
    return "x" * size


@shared_task(name="note", bind=True)
def note(self: Task, label: object, seconds: float = 0) -> object:
    record(self, label)
    time.sleep(seconds)
    return label


@shared_task(name="block", bind=True)
def block(self: Task, label: str) -> str:
    """Runs until the file `label` exists."""
    record(self, label)
    while not Path(label).exists():
        time.sleep(0.02)
    return label


@shared_task(name="flaky", bind=True, max_retries=2)
def flaky(self: Task, failures: int) -> int:
    if self.request.retries < failures:
        raise self.retry(exc=ValueError("not yet"), countdown=0.1)
    return int(self.request.retries)


@shared_task(name="replace", bind=True)
def replace(self: Task, signature: dict[str, Any]) -> None:
    self.replace(self.app.signature(signature))


@shared_task(name="extend", bind=True)
def extend(self: Task, *signatures: dict[str, Any]) -> int:
    for signature in signatures:
        self.add_to_chord(self.app.signature(signature))
    return 0


@inspect_command()
def twice(_: object, text: str) -> str:
    return text * 2


@shared_task(name="crash", bind=True)
def crash(self: Task) -> None:
    record(self, "crash")
    os.kill(os.getpid(), signal.SIGKILL)


if "SETTINGS" in os.environ:
    app = create(json.loads(os.environ["SETTINGS"]))
