"""Functions that run as jobs. Start with `App`, and run `python -m conclave worker`."""

from .._jobs import Snooze
from ..errors import Permanent
from ._app import App
from ._context import Context, current
from ._task import Result, Task, TaskOptions

__all__ = ["App", "Context", "Permanent", "Result", "Snooze", "Task", "TaskOptions", "current"]
