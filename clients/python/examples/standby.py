"""Run several at once: one is active, and another takes over when it stops."""

import conclave


def serve(leader: conclave.Leadership) -> None:
    while not leader.wait_stepping_down(timeout=1):
        print("active in term", leader.token, flush=True)


with conclave.connect() as client:
    client.election("scheduler").lead(serve)
