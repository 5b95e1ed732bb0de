"""Runs the worker and the web application of docs/guides/long-jobs.md, as they are written."""

import re
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from harness import WAIT, free_port, python, until

from conclave import Client
from conclave.testing import Cluster

GUIDE = (Path(__file__).parents[3] / "docs/guides/long-jobs.md").read_text("utf-8")
FILES = dict(re.findall(r"^```python\n# (\S+)\n(.*?)^```", GUIDE, re.M | re.S))

# The file `allowed` has the last month whose step may finish.
SHOP = """
import os, pathlib, time
from fastapi import Request

def current_user(request: Request):
    return request.headers["User"]

def orders(user, year, month):
    while month > int(pathlib.Path("allowed").read_text() or 0):
        time.sleep(0.02)
    time.sleep(0.1)
    return f"{user},{year},{month}"

def store(name, text):
    with open("stored", "a") as file:
        print(name, text, file=file)
"""


class Site:
    """The two programs, and the requests that a browser makes for their pages."""

    def __init__(self, cluster: Cluster, port: int) -> None:
        self._cluster, self._port = cluster, port

    def worker(self) -> AbstractContextManager[subprocess.Popen[str]]:
        return python(self._cluster, "worker.py")

    def is_up(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    def open(self, method: str, path: str, user: str = "ann") -> tuple[str, str]:
        """The path and the text of the page, after redirects."""
        base = f"http://127.0.0.1:{self._port}"
        request = urllib.request.Request(base + path, headers={"User": user}, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=WAIT) as response:
            return response.url.removeprefix(base), response.read().decode()

    def wait_for(self, path: str, text: str) -> None:
        until(lambda: text in self.open("GET", path)[1])


@pytest.fixture
def site(
    conclave_fresh_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Site]:
    monkeypatch.chdir(tmp_path)
    for file, code in (FILES | {"shop.py": SHOP, "allowed": "4", "stored": ""}).items():
        Path(file).write_text(code)
    port = free_port()
    command = ["-m", "uvicorn", "web:app", f"--port={port}", "--no-access-log"]
    with python(conclave_fresh_cluster, *command):
        site = Site(conclave_fresh_cluster, port)
        until(site.is_up)
        yield site


def stored() -> list[str]:
    return Path("stored").read_text().splitlines()


def test_the_export_resumes_after_a_kill(site: Site) -> None:
    path, page = site.open("POST", "/exports?year=2026")
    assert 'http-equiv="refresh"' in page and 'value="0" max="12"' in page
    with site.worker() as worker:
        site.wait_for(path, 'value="4"')
        worker.kill()
        worker.wait(WAIT)
    Path("allowed").write_text("12")
    with site.worker():
        site.wait_for(path, "The export is done.")
    number = path.removeprefix("/exports/")
    assert stored() == [f"{number}-{month}.csv ann,2026,{month}" for month in range(1, 13)]
    with pytest.raises(urllib.error.HTTPError, match="404"):
        site.open("GET", path, user="bob")


def test_only_the_owner_follows_and_cancels(site: Site, conclave_fresh_client: Client) -> None:
    billing = conclave_fresh_client.queue("billing")
    foreign = billing.put("x", group="ann")
    path, page = site.open("POST", "/exports?year=2026")
    [action] = re.findall(r'<form method="post" action="(.*?)"', page)
    with site.worker() as worker:
        site.wait_for(path, 'value="4"')
        for request in [
            ("GET", path, "bob"),
            ("POST", action, "bob"),
            ("GET", f"/exports/{foreign}", "ann"),
            ("POST", f"/exports/{foreign}/cancel", "ann"),
            ("GET", "/exports/0", "ann"),
        ]:
            with pytest.raises(urllib.error.HTTPError, match="404"):
                site.open(*request)
        assert billing.stats().ready == 1 and "<progress" in site.open("GET", path)[1]

        assert site.open("POST", action) == (path, "<p>The export is cancelled.</p>")
        assert worker.stderr and "cancelled" in worker.stderr.readline()
        # The user's next export outlasts what the cancelled one would have left to do.
        Path("allowed").write_text("12")
        site.wait_for(site.open("POST", "/exports?year=2025")[0], "The export is done.")
    assert sum(",2026," in line for line in stored()) == 5
