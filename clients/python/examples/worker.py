"""Handles jobs until SIGTERM or Ctrl-C, and then finishes the running ones."""

import signal
import threading

import conclave

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with conclave.connect() as client:
    mail = client.queue("mail")
    mail.put(b"to ann")
    mail.work(lambda job: print("sending", job.body, flush=True), concurrency=4, stop=stop)
