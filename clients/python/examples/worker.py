"""Handles jobs until Ctrl-C, and then finishes the running ones."""

import conclave

with conclave.connect() as client:
    mail = client.queue("mail")
    mail.put(b"to ann")
    mail.work(lambda job: print("sending", job.body, flush=True), concurrency=4)
