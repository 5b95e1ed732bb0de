"""Run several at once: one is active, and another takes over when it stops."""

import conclave

with conclave.connect() as client, client.election("scheduler").campaign() as leader:
    while not leader.wait_lost(timeout=1):
        print("active in term", leader.token, flush=True)
