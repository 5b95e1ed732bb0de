"""Run several at once: they share 16 shards, and hand them over on SIGTERM or Ctrl-C.

On one host, give each its own name: python shards.py NAME
"""

import signal
import socket
import sys
import threading

import conclave


def work(slot: conclave.Slot) -> None:
    while not slot.wait_stepping_down(timeout=1):
        runs = client.counter(f"runs/{slot.index}").add(guard=slot)
        print("shard", slot.index, "run", runs, flush=True)


name = sys.argv[1] if sys.argv[1:] else socket.gethostname()
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with conclave.connect() as client:
    client.slots("shards", count=16).serve(work, name, stop=stop)
