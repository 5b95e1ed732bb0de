"""Run several at once: they take turns."""

import conclave

with conclave.connect() as client, client.lock("deploy") as lock:
    print("deploying with token", lock.token)
