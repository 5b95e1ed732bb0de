"""Knows which clients belong to the running test clusters.

A client keeps the server that it was created for. So one from a module's top level ignores the
fixtures, and a drain would run the delayed jobs of the developer's real cluster.
"""

import os
from collections.abc import Iterable

# The endpoints of each running cluster.
running: dict[object, list[str]] = {}


def are_among(endpoints: Iterable[str], known: Iterable[str]) -> bool:
    return set(map(_address, endpoints)) <= set(map(_address, known))


def check_drainable(urls: list[str]) -> None:
    known = [it for endpoints in list(running.values()) for it in endpoints]
    default = os.environ.get("CONCLAVE_ENDPOINTS", "").split(",")
    if are_among(default, known) and not are_among(urls, known):
        raise RuntimeError(
            f"refusing to drain {', '.join(urls)}, which is not a running test cluster. A client "
            "keeps the server that it was created for, so create it during the test, and give "
            "neither it nor an app other endpoints"
        )


def _address(endpoint: str) -> str:
    return endpoint.rpartition("://")[2]
