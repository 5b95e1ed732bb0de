"""Credentials that follow their files."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

from ._clock import now
from ._tasks import log
from ._wire import FileName, invalid

T = TypeVar("T")
CHECK_INTERVAL = 1.0


class Reloading(Generic[T]):
    """A value that `load` reads from files. If they break, the last valid one stays in use."""

    def __init__(self, load: Callable[..., T], *files: FileName) -> None:
        # A daemon may change its directory.
        self._load, self._files = load, [os.path.abspath(it) if it else "" for it in files]
        self._names = ", ".join(os.fspath(it) for it in files if it)
        self._checked, self._versions = now(), self._stat()
        try:
            self._value = load(*self._files)
        except (OSError, ValueError) as error:
            raise invalid(f"cannot load {self._names}: {error}") from error

    def get(self, max_age: float = CHECK_INTERVAL) -> T:
        if now() - self._checked >= max_age:
            self._checked, previous, self._versions = now(), self._versions, self._stat()
            if self._versions != previous:
                self._reload()
        return self._value

    def _reload(self) -> None:
        try:
            self._value = self._load(*self._files)
        except (OSError, ValueError) as error:
            log.warning("cannot reload %s; keeping the last content: %s", self._names, str(error))

    def _stat(self) -> list[object]:
        return [_version(file) for file in self._files if file]


def _version(file: str) -> object:
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
