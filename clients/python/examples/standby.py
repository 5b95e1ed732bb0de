"""Run several at once: one is active, and another takes over when it stops.

On one host, give each its own name: python standby.py NAME
"""

import signal
import socket
import sys
import threading

import conclave


def serve(leader: conclave.Leadership) -> None:
    while not leader.wait_stepping_down(timeout=1):
        print("active in term", leader.token, flush=True)


name = sys.argv[1] if sys.argv[1:] else socket.gethostname()
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with conclave.connect() as client:
    client.election("scheduler").lead(serve, name, stop=stop)
