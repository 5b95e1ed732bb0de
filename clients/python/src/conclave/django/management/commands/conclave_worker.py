"""`manage.py conclave_worker`"""

import logging
import sys
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from .... import _command
from ...._tasks import log
from ..._backend import Backend
from ..._framework import task_backends


class Command(BaseCommand):
    help = f"Runs the tasks of a conclave.django.Backend. {_command.STOPPING}"

    def add_arguments(self, parser: ArgumentParser) -> None:
        _command.add_arguments(parser)
        parser.add_argument("--backend", default="default", help="its name in the setting TASKS")

    def handle(self, *args: object, **flags: Any) -> None:
        if flags["processes"] and not self._called_from_command_line:
            raise _usage("--processes starts this program again, so it needs the command line")
        backend = _backend(flags["backend"])
        queues = _queues(backend, flags["queues"])
        _command.set_up_logging(logging.INFO if flags["verbosity"] else logging.WARNING, log)
        # This thread runs no task, so those that starting up has opened would stay idle.
        for connection in connections.all(initialized_only=True):
            if not connection.in_atomic_block:
                connection.close()
        # A test that calls this command cannot drop its database while threads are connected.
        workload = backend._workload(queues, keeps_connections=self._called_from_command_line)
        if flags["drain"] and workload.put_pending:
            # A `TestCase` never commits.
            workload.put_pending()
        if code := _command.run(workload, flags, may_exit=self._called_from_command_line):
            sys.exit(code)


def _backend(alias: str) -> Backend:
    if alias not in task_backends or not isinstance(backend := task_backends[alias], Backend):
        raise _usage(f"set TASKS[{alias!r}]['BACKEND'] to 'conclave.django.Backend'")
    return backend


def _queues(backend: Backend, chosen: list[str] | None) -> list[str]:
    if not backend.queues and not chosen:
        raise _usage("the setting QUEUES is empty, so name the queues with --queues")
    if backend.queues and (unknown := set(chosen or ()) - backend.queues):
        raise _usage(f"{sorted(unknown)} is not in the setting QUEUES: {sorted(backend.queues)}")
    return chosen or sorted(backend.queues)


def _usage(message: str) -> Exception:
    error: Exception = CommandError(message, returncode=_command.USAGE)
    return error
