"""An example queue worker: each job is a text, whose length is enqueued in another queue.

It needs no Conclave client library, only the schemas, grpcio and grpcio-tools:

    python3 clients/python/worker.py 127.0.0.1:2379 texts lengths
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from queue import Empty, SimpleQueue

import grpc

sys.path.append(str(Path(__file__).resolve().parents[2] / "proto"))
messages, services = grpc.protos_and_services("conclave/v1/queue.proto")


# The cluster reassigns the job after 30 s without a message.
HEARTBEAT_S = 10
# A new stream would fail in the same way.
PERMANENT = ("INVALID_ARGUMENT", "PERMISSION_DENIED", "UNAUTHENTICATED", "UNIMPLEMENTED")


def work(body: bytes) -> bytes:
    """Computes a job's result. The job is not reassigned while this process is alive."""
    return str(len(body.decode())).encode()


def failure(claim: messages.JobClaim, error: str) -> messages.FinishJobsRequest:
    """The request that fails a job, which is retried later or becomes dead."""
    return messages.FinishJobsRequest(nacks=[messages.JobNack(claim=claim, error=error[:200])])


def outcome(taken: messages.TakenJob, target: str) -> messages.FinishJobsRequest:
    """Runs a job and returns the request that reports its outcome."""
    claim = messages.JobClaim(number=taken.number, token=taken.token)
    try:
        result = messages.NewJob(queue=target, body=work(taken.job.body))
    except Exception as error:  # noqa: BLE001 - any exception fails the job
        return failure(claim, str(error))
    # Acknowledging this job and enqueuing the next one are atomic.
    return messages.FinishJobsRequest(acks=[claim], jobs=[result])


def after_rejection(
    finish: messages.FinishJobsRequest, rejection: messages.WorkRefusal
) -> messages.FinishJobsRequest:
    """What to send instead. The stream delivers no further job until this one's claim has ended."""
    print(f"refused: {rejection.message}", file=sys.stderr)
    if finish.acks and rejection.reason not in ("QUEUE_FULL", "OVERLOADED"):
        return failure(finish.acks[0], rejection.message)
    time.sleep(1)
    return finish


def outgoing(finishes: SimpleQueue[messages.FinishJobsRequest]) -> Iterator[messages.WorkRequest]:
    """Yields outcomes and heartbeats. grpcio reads this on its own thread, even during a job."""
    while True:
        try:
            yield messages.WorkRequest(finish=finishes.get(timeout=HEARTBEAT_S))
        except Empty:
            yield messages.WorkRequest()


def run_stream(
    jobs: services.QueueStub,
    source: str,
    target: str,
    unconfirmed: list[messages.FinishJobsRequest],
) -> None:
    """Runs jobs one at a time until the stream breaks. The next stream resends an unconfirmed
    outcome, so that a broken stream does not make a job run twice."""
    finishes: SimpleQueue[messages.FinishJobsRequest] = SimpleQueue()
    start = messages.WorkStart(queue=source)
    for finish in unconfirmed:
        start.claims.extend([*finish.acks, *(nack.claim for nack in finish.nacks)])
        finishes.put(finish)
    requests = chain([messages.WorkRequest(start=start)], outgoing(finishes))
    for response in jobs.Work(requests):
        # Each finish gets one response, in order.
        if response.HasField("finished"):
            del unconfirmed[0]
        elif response.HasField("refused"):
            unconfirmed.append(after_rejection(unconfirmed.pop(0), response.refused))
            finishes.put(unconfirmed[-1])
        for taken in response.jobs.jobs:
            unconfirmed.append(outcome(taken, target))
            finishes.put(unconfirmed[-1])


def main(address: str, source: str, target: str) -> None:
    """Runs forever, reconnecting after transient errors."""
    unconfirmed: list[messages.FinishJobsRequest] = []
    while True:
        with grpc.insecure_channel(address) as channel:
            try:
                run_stream(services.QueueStub(channel), source, target, unconfirmed)
            except grpc.RpcError as error:
                if error.code().name in PERMANENT:
                    sys.exit(f"cannot work on the queue {source!r}: {error.details()}")
                print(f"again in a second: {error.details()}", file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(f"usage: {sys.argv[0]} HOST:PORT SOURCE_QUEUE TARGET_QUEUE")
    main(*sys.argv[1:])
