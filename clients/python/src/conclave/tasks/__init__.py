"""Functions that run as jobs. Start with `App`, and run `python -m conclave worker`."""

from ..errors import Permanent
from ._app import App
from ._running import Context, Snooze, current
from ._task import Result, Task, TaskOptions

__all__ = ["App", "Context", "Permanent", "Result", "Snooze", "Task", "TaskOptions", "current"]
