"""Runs a test cluster until SIGTERM or the end of its owner, and then removes its directory.

Usage: python _test_server.py OWNER_PID DIRECTORY COMMAND...

It polls its parent's ID. The end of a pipe would stay open in the owner's forked children, and
Linux's parent-death signal is already sent when the thread that started the process ends.
"""

import os
import shutil
import signal
import subprocess
import sys
import time

POLL = 0.02
STOP_TIMEOUT = 20.0
EXITED = "the cluster exited with code"


def supervise(owner: int, command: list[str]) -> None:
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))
    cluster = subprocess.Popen(command)
    try:
        # The directory outlives a cluster that has exited, since the owner reads the log there.
        while not signals and os.getppid() == owner:
            if cluster.returncode is None and cluster.poll() is not None:
                print(EXITED, cluster.returncode, flush=True)
            time.sleep(POLL)
    finally:
        _stop(cluster)


def _stop(cluster: subprocess.Popen[bytes]) -> None:
    # `conclave dev` stops its servers, and kills those that are paused.
    cluster.terminate()
    try:
        cluster.wait(STOP_TIMEOUT)
    except subprocess.TimeoutExpired:
        cluster.kill()
        cluster.wait()


if __name__ == "__main__":
    supervise(int(sys.argv[1]), sys.argv[3:])
    shutil.rmtree(sys.argv[2], ignore_errors=True)
