"""A backend for Django's tasks. As an installed app, it adds the command `conclave_worker`."""

from ._backend import Backend

__all__ = ["Backend"]
