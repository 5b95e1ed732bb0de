"""Runs the Java program in jetcd/, with the class path in argv[1], and the faults it asks for."""

import subprocess
import sys
from pathlib import Path

from members import HOSTS, TIMEOUT, from_guide, passed, running_members

STEPS = ["keys", "transactions", "watches", "leases", "locks", "elections"]
STEPS += [f"the loss of {host}" for host in HOSTS] + ["handovers after the losses"]
# A short run takes less CPU time without the optimizing compiler, and leaves nothing in /tmp.
JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Djava.io.tmpdir=."]


def expect_the_guides_client() -> None:
    source = Path(__file__).with_name("jetcd").joinpath("Main.java").read_text()
    shown = "".join(from_guide("java").split())
    assert shown in "".join(source.split()), "the guide builds another client than Main.java"


def main() -> None:
    expect_the_guides_client()
    command = ["java", *JVM_OPTIONS, "-cp", sys.argv[1], "check.Main"]
    steps = []
    with running_members() as members:
        java = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert java.stdin and java.stdout
        for line in java.stdout:
            verb, _, subject = line.strip().partition(" ")
            if verb == "passed":
                steps.append(subject)
                passed(subject)
                continue
            if verb == "kill":
                members.kill_as_leader(subject)
            else:
                assert verb == "start", line
                members.start(subject)
            print("done", file=java.stdin, flush=True)
        assert java.wait(TIMEOUT) == 0
        assert steps == STEPS, steps


if __name__ == "__main__":
    main()
