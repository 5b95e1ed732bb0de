"""The parts of transactions."""

from .._wire import Data, Json, encode

OPERATIONS_MAX = 128


def put(key: bytes, value: Data, lease: int) -> Json:
    return {"request_put": {"key": encode(key), "value": encode(value), "lease": lease}}


def get(key: bytes, keys_only: bool = False) -> Json:
    return {"request_range": {"key": encode(key), "keys_only": keys_only}}


def delete(key: bytes) -> Json:
    return {"request_delete_range": {"key": encode(key)}}


def exists(key: bytes) -> Json:
    return {"key": encode(key), "target": "VERSION", "result": "GREATER", "version": 0}


def found(response: Json) -> list[Json | None]:
    """For each operation, the key that it has read."""
    return [it.get("response_range", {}).get("kvs", [None])[0] for it in response["responses"]]
