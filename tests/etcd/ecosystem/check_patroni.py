"""Runs two Patroni nodes with PostgreSQL through the scenario named in argv[1]."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from members import (
    HOSTS,
    TIMEOUT,
    Members,
    from_guide,
    passed,
    request,
    running_members,
    spawn,
    wait_for,
)

# The shortest that Patroni accepts.
TTL = 20
# PostgreSQL refuses to run as root. A user namespace, unlike another user, can still read tools
# that are installed in root's home directory.
NOT_ROOT = ["unshare", "--map-user=nobody", "--map-group=nogroup"]
SETTINGS = """
scope: demo
name: {name}
restapi: {{listen: "{host}:8008", connect_address: "{host}:8008"}}
bootstrap:
  dcs: {{ttl: {ttl}, loop_wait: 2, retry_timeout: 9, postgresql: {{use_pg_rewind: true}}}}
  initdb: [data-checksums, no-sync]
postgresql:
  listen: {host}:5432
  connect_address: {host}:5432
  data_dir: {directory}/{name}
  pgpass: {directory}/{name}.pgpass
  basebackup: [no-sync, {{checkpoint: fast}}]
  authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}
  parameters: {{unix_socket_directories: "", fsync: "off", dynamic_shared_memory_type: mmap}}
  pg_hba: [host all all samenet trust, host replication all samenet trust]
"""


class Node:
    """Patroni and its PostgreSQL server."""

    def __init__(self, name: str, host: str) -> None:
        self.name, self.host = name, host
        settings = SETTINGS.format(name=name, host=host, ttl=TTL, directory=Path.cwd())
        Path(f"{name}.yaml").write_text(from_guide("yaml") + settings)
        self.start()

    def start(self) -> None:
        self._patroni = spawn(self.name, *NOT_ROOT, "patroni", f"{self.name}.yaml")

    def kill(self) -> None:
        """Crashes both programs, so that the leader key stays until its lease expires."""
        self._patroni.kill()
        self._patroni.wait(TIMEOUT)
        postmaster = int(Path(self.name, "postmaster.pid").read_text().split()[0])
        os.kill(postmaster, signal.SIGKILL)

    def sql(self, statement: str) -> str | None:
        """Returns the output of a statement, or None if it failed."""
        command = ["psql", "-XAt", "-h", self.host, "-U", "postgres", "-c", statement]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        return ended.stdout.strip() if ended.returncode == 0 else None

    def is_primary(self) -> bool:
        return self.sql("select pg_is_in_recovery()") == "f"

    def roles(self) -> dict[str, str]:
        """Returns the role of each node, as this one reads it from Conclave."""
        cluster = request(f"http://{self.host}:8008/cluster")
        return {it["name"]: f"{it['role']} {it.get('state')}" for it in cluster["members"]}


def patronictl(arguments: str) -> str:
    command = ["patronictl", "-c", "a.yaml", *arguments.split()]
    return subprocess.check_output(command, text=True, timeout=TIMEOUT)


def expect_replication(primary: Node, replica: Node, row: int) -> None:
    """Waits for these roles. Then writes `row`, and expects rows 1 to `row` on the replica."""
    roles = {primary.name: "leader running", replica.name: "replica streaming"}
    wait_for(str(roles), lambda: primary.roles() == replica.roles() == roles)
    wait_for("a writable primary", primary.is_primary)
    assert primary.sql(f"create table if not exists t (n int); insert into t values ({row})")
    rows = "\n".join(map(str, range(1, row + 1)))
    wait_for("the rows on the replica", lambda: replica.sql("select n from t order by n") == rows)
    assert replica.sql("select pg_is_in_recovery()") == "t"


def bootstrap() -> tuple[Node, Node]:
    """Lets two nodes race to create the database. Returns the primary and the replica."""
    a, b = Node("a", HOSTS[0]), Node("b", HOSTS[1])
    wait_for("a leader", lambda: "leader running" in a.roles().values())
    primary, replica = (a, b) if a.roles().get("a") == "leader running" else (b, a)
    expect_replication(primary, replica, 1)
    passed("one primary is elected, and the other node replicates it")
    return primary, replica


def crash(primary: Node, replica: Node, rows: int) -> None:
    primary.kill()
    wait_for("the promotion", replica.is_primary)
    assert replica.sql("select count(*) from t") == str(rows)
    passed("the replica replaces a killed primary, with its data")


def failover(_: Members) -> None:
    crash(*bootstrap(), rows=1)


def outages(members: Members) -> None:
    primary, replica = bootstrap()

    # Each in turn, so that Patroni loses the member that it is connected to.
    for host in HOSTS:
        members.kill_as_leader(host)
        until = time.monotonic() + TTL + 5
        while time.monotonic() < until:
            assert primary.is_primary() and not replica.is_primary()
            time.sleep(0.5)
        members.start(host)
    expect_replication(primary, replica, 2)
    assert json.loads(patronictl("history -f json")) == []
    passed("the primary outlasts the loss of each member as Raft leader")

    members.kill(*HOSTS)
    wait_for("the demotion", lambda: primary.sql("select pg_is_in_recovery()") == "t")
    members.start(*HOSTS)
    expect_replication(primary, replica, 3)
    passed("the primary steps down without Conclave, and leads again after its restart")

    patronictl("edit-config --force --pg work_mem=7MB")
    wait_for("the new setting", lambda: replica.sql("show work_mem") == "7MB")
    patronictl(f"switchover --force --leader {primary.name} --candidate {replica.name}")
    primary, replica = replica, primary
    expect_replication(primary, replica, 4)
    assert len(json.loads(patronictl("list -f json"))) == 2
    assert json.loads(patronictl("history -f json"))[-1]["New Leader"] == primary.name
    passed("patronictl edit-config, switchover, list and history")

    crash(primary, replica, rows=4)
    primary.start()
    expect_replication(replica, primary, 5)
    passed("the old primary rejoins as a replica")


if __name__ == "__main__":
    scenario = {"failover": failover, "outages": outages}[sys.argv[1]]
    with running_members() as cluster:
        scenario(cluster)
