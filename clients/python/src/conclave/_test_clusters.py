"""Keeps a drain away from the clusters whose jobs matter.

A test that forgets its fixture would run next month's jobs of a real cluster, so the server must
say that it is disposable. And a client keeps the server that it was created for, so one from a
module's top level ignores the fixtures. It must not reach the developer's `conclave dev` either.
"""

import os
from collections.abc import Iterable

from ._engine import Engine

# The endpoints of each running cluster.
running: dict[object, list[str]] = {}


def are_among(endpoints: Iterable[str], known: Iterable[str]) -> bool:
    return set(map(_address, endpoints)) <= set(map(_address, known))


async def check_drainable(engine: Engine) -> None:
    urls = engine.settings.urls
    known = [it for endpoints in list(running.values()) for it in endpoints]
    default = os.environ.get("CONCLAVE_ENDPOINTS", "").split(",")
    if are_among(default, known) and not are_among(urls, known):
        raise RuntimeError(
            f"refusing to drain {', '.join(urls)}, which is not a running test cluster. A client "
            "keeps the server that it was created for, so create it during the test, and give "
            "neither it nor an app other endpoints"
        )
    if not (await engine.hand_over(engine.call("/v1/cluster/status", {}))).get("disposable"):
        raise RuntimeError(
            f"refusing to drain {', '.join(urls)}, which is not a `conclave dev` of 0.2.0 or later "
            "without --data-dir. Use the fixture conclave_fresh_cluster, or pass "
            "allow_real_cluster=True if all of its jobs may run now"
        )


def _address(endpoint: str) -> str:
    return endpoint.rpartition("://")[2]
