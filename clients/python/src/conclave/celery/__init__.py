"""A broker and a result backend for Celery. Needs the extra `celery`.

Set `broker_transport = "conclave.celery:Transport"`, or import this module, to use `conclave://`
as `broker_url`. As `result_backend`, that URL needs neither.
"""

from celery import signals
from celery.worker.consumer import Mingle
from kombu.transport import TRANSPORT_ALIASES

from . import _bootstep
from ._backend import Backend
from ._transport import Transport

__all__ = ["Backend", "Transport"]

# Neither list can be extended by an entry point.
TRANSPORT_ALIASES.update(dict.fromkeys(["conclave", "conclaves"], "conclave.celery:Transport"))
Mingle.compatible_transports.add(Transport.driver_type)
signals.worker_init.connect(_bootstep.install)
