"""Run several at once: they share 16 shards, and hand them over on SIGTERM or Ctrl-C."""

import signal
import socket
import threading

import conclave


def work(slot: conclave.Slot) -> None:
    while not slot.wait_stepping_down(timeout=1):
        runs = client.counter(f"runs/{slot.index}").add(guard=slot)
        print("shard", slot.index, "run", runs, flush=True)


stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with conclave.connect() as client:
    client.slots("shards", count=16).serve(work, socket.gethostname(), stop=stop)
