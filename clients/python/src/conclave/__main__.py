"""`python -m conclave worker MODULE:APP` runs the tasks of an application."""

import importlib
import logging
import sys
import traceback
from argparse import ArgumentParser
from typing import NoReturn

from . import _command
from .errors import InvalidArgument
from .tasks import App


class _Parser(ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(_command.USAGE, f"{self.format_usage()}error: {message}\n")


def main() -> int:
    parser = _Parser(prog="python -m conclave", description="Tools of Conclave's Python client.")
    worker = parser.add_subparsers(metavar="COMMAND", required=True).add_parser(
        "worker",
        help="run the tasks of an application",
        description="Runs the tasks of a conclave.tasks.App, and installs its schedules. Unless "
        "the app names endpoints, it connects to CONCLAVE_ENDPOINTS, or else 127.0.0.1:2379.",
        epilog=f"{_command.STOPPING} Exit codes: 0 stopped or drained, 1 an error or with --drain "
        "a failed attempt, 64 usage, 69 with --drain the cluster is unavailable.",
    )
    worker.add_argument("app", metavar="MODULE[:APP]", help="where the app is; APP defaults to app")
    _command.add_arguments(worker)
    worker.add_argument(
        "--in-order",
        action="store_true",
        help="take from a later one of --queues only what the earlier ones cannot supply "
        "(default: they take turns)",
    )
    worker.add_argument(
        "--log-level",
        type=str.lower,
        choices=["debug", "info", "warning", "error"],
        default="info",
        help="info, the default, logs each task; ignored if the app configures logging",
    )
    flags = parser.parse_args()
    if flags.in_order and not flags.queues:
        worker.error("--in-order needs --queues, which gives the order")
    app = _load(flags.app, worker)
    _command.set_up_logging(logging.getLevelNamesMapping()[flags.log_level.upper()], logging.root)
    try:
        workload = app._workload(flags.queues)
    except (InvalidArgument, TypeError) as error:
        worker.exit(_command.USAGE, f"error: {error}\n")
    return _command.run(workload, vars(flags))


def _load(target: str, parser: ArgumentParser) -> App:
    name, _, attribute = target.partition(":")
    if "/" in name or name.endswith(".py") or not all(name.split(".")):
        parser.error(f"expected a module such as shop.tasks:app, not {target!r}")
    try:
        module = importlib.import_module(name)
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            parser.error(f"there is no module {name!r} in this directory or on PYTHONPATH")
        traceback.print_exc()
        parser.exit(_command.USAGE, f"error: failed to import {name}\n")
    if not isinstance(app := getattr(module, attribute or "app", None), App):
        apps = [f"{name}:{key}" for key, value in vars(module).items() if isinstance(value, App)]
        hint = f"; try {apps[0]}" if apps else ""
        parser.error(f"{name}:{attribute or 'app'} is not a conclave.tasks.App{hint}")
    return app


if __name__ == "__main__":
    sys.exit(main())
