"""What an operator runs, and expects to see."""

import re
import time

from cluster import Cluster
from common import CORE, MANUAL, NAMESPACE

STATEFUL_SET = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/conclave"
UPGRADE = "helm upgrade conclave contrib/helm/conclave --reset-then-reuse-values"
ROLLOUT = "kubectl rollout status statefulset/conclave"
# Overrides the variables of a member's pod.
NO_TLS = "--cacert= --cert= --key="


def prepare_section(
    cluster: Cluster, heading: str, *replacements: tuple[str, str], page: str = MANUAL
) -> list[str]:
    """Writes the files of a section of the manual. Returns its blocks of commands."""
    section = page.split(f"## {heading}\n")[1].split("\n##")[0]
    for old, new in replacements:
        assert old in section, old
        section = section.replace(old, new)
    for name, content in re.findall(r"```yaml\n# (\S+)\n(.*?)```", section, re.DOTALL):
        (cluster.workspace / name).write_text(content)
    return re.findall(r"```sh\n(.*?)```", section.replace("\\\n", ""), re.DOTALL)


def follow(cluster: Cluster, heading: str, block: int = 0, *replacements: tuple[str, str]) -> str:
    """Runs a block of commands in the manual."""
    commands = prepare_section(cluster, heading, *replacements)[block]
    return "".join(cluster.execute(line) for line in commands.splitlines())


def lose_volumes(cluster: Cluster, *pods: str) -> None:
    """Kills the members at once. Kubernetes then gives them new pods and empty volumes."""
    cluster.execute(f"kubectl delete pvc --wait=false {' '.join(f'data-{it}' for it in pods)}")
    kill(cluster, *pods)


def kill(cluster: Cluster, *pods: str) -> None:
    for name in pods:
        cluster.pods[name].process.kill()
        cluster.pods[name].process.wait(30)
        cluster.api("DELETE", f"{CORE}/pods/{name}")
    cluster.sync_pods()


def conclave(cluster: Cluster, arguments: str, pod: str = "conclave-0") -> str:
    return cluster.execute(f"kubectl exec {pod} -- conclave {arguments}")


def expect_rejected(cluster: Cluster, arguments: str, reason: str) -> None:
    code, output = cluster.attempt(f"kubectl exec conclave-0 -- conclave {arguments}")
    assert code != 0 and re.search(reason, output), output


def addresses(cluster: Cluster) -> set[str]:
    return {pod.address for pod in cluster.members().values()}


def are_backups_suspended(cluster: Cluster) -> bool:
    backup = cluster.api("GET", f"/apis/batch/v1/namespaces/{NAMESPACE}/cronjobs/conclave-backup")
    return bool(backup["spec"]["suspend"])


def expect_healthy(cluster: Cluster, size: int = 3) -> None:
    """Waits until the Service routes to `size` members, and checks that each has the data."""

    def is_healthy() -> bool:
        ready = {pod.address for pod in cluster.members().values() if pod.reported_ready}
        routed = set(cluster.records.get("conclave", []))
        return len(cluster.members()) == len(ready) == size and routed == ready

    cluster.wait(f"{size} ready members", is_healthy)
    value = str(time.monotonic_ns())
    scheme = "https" if "CONCLAVE_CACERT" in cluster.pods["conclave-0"].variables else "http"
    service = f"{scheme}://conclave.{NAMESPACE}.svc:2379"
    conclave(cluster, f"kv put data/latest {value} --endpoints {service}")
    for name in cluster.members():
        data = conclave(cluster, "kv get data/ --prefix", name)
        assert value in data and "intact" in data, data
    members = set(re.findall(r"://(conclave-\d)\S*:2380", conclave(cluster, "member list")))
    assert members == set(cluster.members()), members


def expect_clean_start(cluster: Cluster, size: int = 3) -> None:
    conclave(cluster, "kv put data/first intact")
    expect_healthy(cluster, size)
    for pod in cluster.members().values():
        assert not pod.exit_codes
        assert "ignoring" not in pod.log.read_text(), pod.log.read_text()


def expect_secure(cluster: Cluster) -> None:
    expect_rejected(cluster, "kv get data/first --user=", "authentication|permission denied")
    plain = f"{NO_TLS} --endpoints http://127.0.0.1:2379"
    expect_rejected(cluster, f"status --check {plain}", "127.0.0.1:2379")
    for pod in cluster.members().values():
        assert "CONCLAVE_TRUSTED_NETWORK" not in pod.variables


def expect_live_but_not_ready(cluster: Cluster, name: str) -> None:
    cluster.wait(
        f"{name} to start", lambda: name in cluster.pods and cluster.pods[name].has_started
    )
    pod = cluster.pods[name]
    cluster.wait(f"{name} to be unready", lambda: pod.probe("readiness") == 503)
    cluster.wait("the Service to be empty", lambda: "conclave" not in cluster.records)
    assert (pod.probe("startup"), pod.probe("liveness")) == (200, 200), "not live"
    assert not pod.exit_codes
