"""A Django site that uses its client at import, which may be before the server forks."""

import ctypes
import os
import threading
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

import conclave

settings.configure(
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
name, client = os.environ["NAME"], conclave.connect(ttl=4)
lock, counter = client.lock(name), client.counter(name)
client.timestamp()


def query() -> str:
    """Django refuses this if the thread has a running event loop."""
    # Django's connections do not work if gevent patches the program after their import.
    if os.environ["SERVER"] != "gunicorn-gevent-preload":
        connection.cursor().execute("select 1")
    return "done"


def add(_: Any) -> Any:
    with lock as grant:
        counter.set(counter.get() + 1, guard=grant)
    with conclave.connect() as second:
        second.timestamp()
    return HttpResponse(query())


def job(_: Any) -> Any:
    queue, stop = client.queue(name), threading.Event()

    def handle(_: conclave.Job) -> str:
        stop.set()
        return query()

    number = queue.put("x", keep_result=600)
    queue.work(handle, stop=stop)
    return HttpResponse(queue.result(number, wait=0))


def block(_: Any) -> Any:
    """Like a database driver in C, which gevent cannot switch away from."""
    with lock:
        ctypes.CDLL(None).sleep(5)
    return HttpResponse("done")


urlpatterns = [path(view.__name__, view) for view in (add, job, block)]
app = get_wsgi_application()
