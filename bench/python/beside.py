"""Times the small calls of isolation.py while a command runs, for the test of a large backlog.

Usage: beside.py LABEL LEADER FOLLOWER COMMAND...

After the command's output, it prints the 99th percentile of each call as `LABEL-CALL-ms VALUE`.
It exits with the command's status.
"""

import subprocess
import sys

from isolation import percentiles, probes


def main(label: str, leader: str, follower: str, *command: str) -> int:
    members = [probes("conclave", endpoint) for endpoint in (leader, follower)]
    with subprocess.Popen(command) as process:
        latencies = percentiles(members, lambda: process.poll() is not None)
    for call, ms in latencies.items():
        print(f"{label}-{call}-ms {ms:.1f}")
    return process.returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
