"""The guide's read-modify-write loses no update, wherever its holder is paused."""

import os
import signal
import sys
from pathlib import Path

import psycopg
import pytest
from manual import example
from servers import WAIT, Cluster, Database, Process

PROGRAM = """
import conclave, psycopg, signal, sys
client = conclave.connect(ttl=float(sys.argv[2]))
db = psycopg.connect(sys.argv[1], autocommit=True)
while True:
    try:
        exec(sys.argv[3])
        break
    except psycopg.errors.SerializationFailure:
        print("retrying")
"""


@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
@pytest.mark.parametrize("pause_before", ["SELECT conclave.fence", "UPDATE"])
def test_a_paused_holder(
    db: Database, cluster: Cluster, tmp_path: Path, level: str, pause_before: str
) -> None:
    db.sql(f"""
        CREATE TABLE deployments AS SELECT 100 AS version;
        GRANT ALL ON deployments TO app;
        ALTER DATABASE {db.name} SET default_transaction_isolation = '{level}';
        SELECT conclave.fence('deploy', 0);
    """)
    code, line = example("conclave.fence(%s"), f'db.execute("{pause_before}'
    pausing = code.replace(line, f"signal.raise_signal(signal.SIGSTOP); {line}")
    program = [sys.executable, "-c", PROGRAM, db.url("app")]
    ann = Process(tmp_path / "ann", *program, "2", pausing)
    assert os.WIFSTOPPED(os.waitpid(ann.child.pid, os.WUNTRACED)[1]), ann.log()
    bob = Process(tmp_path / "bob", *program, "60", code)
    is_inside = pause_before == "UPDATE"
    if is_inside:
        db.await_blocked("conclave.fence")
    else:
        bob.child.wait(WAIT)
    ann.child.send_signal(signal.SIGCONT)
    ann.child.wait(WAIT)
    assert bob.child.wait(WAIT) == 0, bob.log()
    assert ("is stale" in ann.log()) != is_inside
    assert ("retrying" in bob.log()) == (is_inside and level != "read committed")
    assert db.sql("TABLE deployments") == [102 if is_inside else 101]


def test_a_lower_or_null_token_is_rejected(db: Database) -> None:
    fence = "SELECT conclave.fence(%s, %s)"
    for accepted in [("a", 23), ("a", 23), ("b", 1), ("b", 2**63 - 1)]:
        db.sql(fence, *accepted, user="app")
    for token, message in [(17, "17 is stale.*23"), (None, "is null")]:
        with pytest.raises(psycopg.Error, match=message) as raised:
            db.sql(fence, "a", token, user="app")
        assert raised.value.sqlstate == "CV001"
