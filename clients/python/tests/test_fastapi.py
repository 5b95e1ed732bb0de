"""Runs the manual's FastAPI application under uvicorn."""

import json
import os
import re
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path
from urllib.error import HTTPError

import pytest
from harness import WAIT, Proxy, line

from conclave import Client

PAGE = (Path(__file__).parents[3] / "docs/integrations/web-frameworks.md").read_text("utf-8")
[CODE] = re.findall(r"^```python\n(.*?)^```", PAGE, re.M | re.S)


def request_receipt(port: int, order: int) -> str:
    """Returns the job's number."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/orders/{order}/receipt", b"", WAIT) as response:
        return str(json.load(response)["job"])


def test_the_application_outlasts_an_outage_and_finishes_its_job_at_sigterm(
    client: Client, proxy: Proxy, tmp_path: Path
) -> None:
    (tmp_path / "main.py").write_text(CODE)
    receipts = client.queue("receipts")
    proxy.reject.add(b"/v1/queue/put")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port, fd = listener.getsockname()[1], listener.fileno()
        uvicorn = subprocess.Popen(
            [sys.executable, "-m", "uvicorn", "main:app", "--no-access-log", "--fd", str(fd)],
            env=os.environ | {"CONCLAVE_ENDPOINTS": proxy.endpoint},
            cwd=tmp_path,
            pass_fds=[fd],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
    with uvicorn:
        try:
            with pytest.raises(HTTPError, match="503") as rejected:
                request_receipt(port, 17)
            rejected.value.close()
            proxy.reject.clear()
            number = request_receipt(port, 17)
            assert request_receipt(port, 17) == number
            assert line(uvicorn) == "sending the receipt for order 17"
            uvicorn.terminate()
            _, log = uvicorn.communicate(timeout=WAIT)
        finally:
            uvicorn.kill()
    assert "Application shutdown complete" in log and "Traceback" not in log
    assert (receipts.stats().ready, receipts.stats().claimed) == (0, 0)
