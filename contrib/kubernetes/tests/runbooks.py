"""Takes the manifest through its life cycle, with the commands in the manual as written."""

import os
import re
import shlex
import sys
import time
import urllib.request
from pathlib import Path

from cluster import CORE, NAMESPACE, REPOSITORY, STORE_QUOTA_BYTES, Cluster, run

MANIFEST = REPOSITORY / "contrib/kubernetes/conclave.yaml"
MANUAL = (REPOSITORY / "docs/operating/install.md").read_text()
STATEFUL_SET = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/conclave"
BUDGET = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/conclave"


def follow(cluster: Cluster, heading: str, block: int = 0) -> None:
    """Runs one block of commands from a section of the manual."""
    section = MANUAL.split(f"# {heading}\n")[1].split("\n#")[0]
    for line in re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block].splitlines():
        cluster.execute(shlex.split(line, comments=True))


def conclave(cluster: Cluster, arguments: str, pod: str = "conclave-0") -> str:
    return cluster.execute(["kubectl", "exec", pod, "--", "conclave", *arguments.split()])


def expect_healthy(cluster: Cluster, size: int = 3) -> None:
    """Waits until the Service routes to `size` members, and checks that each has the data."""

    def is_healthy() -> bool:
        ready = {pod.address for pod in cluster.pods.values() if pod.reported_ready}
        routed = set(cluster.records.get("conclave", []))
        return len(cluster.pods) == len(ready) == size and routed == ready

    cluster.wait(f"{size} ready members", is_healthy)
    value = str(time.monotonic_ns())
    conclave(cluster, f"kv put latest {value} --endpoints conclave.{NAMESPACE}.svc:2379")
    for name in list(cluster.pods):
        assert value in conclave(cluster, "kv get latest", name)
        assert "intact" in conclave(cluster, "kv get first", name)
    members = set(re.findall(r"http://(conclave-\d)\S*:2380", conclave(cluster, "member list")))
    assert members == set(cluster.pods), members


def expect_live_but_not_ready(cluster: Cluster, name: str) -> None:
    cluster.wait(
        f"{name} to start", lambda: name in cluster.pods and cluster.pods[name].has_started
    )
    pod = cluster.pods[name]
    cluster.wait(f"{name} to be unready", lambda: pod.probe("readiness") == 503)
    cluster.wait("the Service to be empty", lambda: "conclave" not in cluster.records)
    assert (pod.probe("startup"), pod.probe("liveness")) == (200, 200), "not live"
    assert not pod.exit_codes


def evict(cluster: Cluster, name: str) -> int:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    return cluster.request("POST", f"{CORE}/pods/{name}/eviction", eviction)[0]


def validate(cluster: Cluster) -> None:
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ["enforce", "warn"]}
    cluster.api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    cluster.wait("the service account", lambda: cluster.items(f"{CORE}/serviceaccounts"))
    # Shows that the level is enforced, as it will be for the pods that the controller creates.
    pod = {"metadata": {"name": "root"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    status, text = cluster.request("POST", f"{CORE}/pods", pod)
    assert status == 403 and "violates PodSecurity" in text, text
    run("kubectl", "apply", "--validate=strict", "--warnings-as-errors", "-f", MANIFEST)
    assert cluster.api("GET", STATEFUL_SET)["spec"]["replicas"] == 3


def start_with_a_node_missing(cluster: Cluster) -> None:
    cluster.add_node("a")
    cluster.add_node("b")

    def is_unschedulable() -> bool:
        return "didn't match pod anti-affinity rules" in str(cluster.items(f"{CORE}/pods"))

    cluster.wait("the third pod to find no node of its own", is_unschedulable)
    cluster.wait("two pods", lambda: len(cluster.pods) == 2)
    for name in list(cluster.pods):
        expect_live_but_not_ready(cluster, name)
    for name in "cde":
        cluster.add_node(name)


def install(cluster: Cluster) -> None:
    follow(cluster, "Kubernetes")
    conclave(cluster, "kv put first intact")
    expect_healthy(cluster)
    for pod in cluster.pods.values():
        assert not pod.exit_codes
        assert "ignoring" not in pod.log.read_text(), pod.log.read_text()


def drain(cluster: Cluster) -> None:
    cluster.wait("the budget", lambda: cluster.api("GET", BUDGET)["status"]["disruptionsAllowed"])
    cluster.held = {"conclave-1"}
    assert evict(cluster, "conclave-1") == 201
    assert evict(cluster, "conclave-2") == 429, "the budget allows a second eviction"
    cluster.wait("the eviction", lambda: "conclave-1" not in cluster.pods)
    pods = cluster.pods.values()
    cluster.wait("two ready members", lambda: all(it.probe("readiness") == 200 for it in pods))
    conclave(cluster, "kv put during drain")


def lose_the_majority(cluster: Cluster) -> None:
    cluster.held.add("conclave-2")
    cluster.pods["conclave-2"].process.kill()
    cluster.pods["conclave-2"].process.wait(10)
    cluster.execute(["kubectl", "delete", "pod", "conclave-2"])
    expect_live_but_not_ready(cluster, "conclave-0")
    cluster.held.clear()
    expect_healthy(cluster)


def restart_all_at_new_addresses(cluster: Cluster) -> None:
    cluster.execute(["kubectl", "delete", "pods", "--all"])
    expect_healthy(cluster)


def upgrade(cluster: Cluster) -> None:
    old = {pod.address for pod in cluster.pods.values()}
    follow(cluster, "Upgrade")
    expect_healthy(cluster)
    assert old.isdisjoint(pod.address for pod in cluster.pods.values())


def replace_a_member(cluster: Cluster) -> None:
    follow(cluster, "Replace a member")
    cluster.wait("the new pod", lambda: "conclave-1" in cluster.pods)
    pod = cluster.pods["conclave-1"]
    cluster.wait("the empty volume to be rejected", lambda: pod.exit_codes)
    assert pod.exit_codes[0] == 1 and not pod.reported_ready
    follow(cluster, "Replace a member", 1)
    expect_healthy(cluster)


def scale(cluster: Cluster) -> None:
    follow(cluster, "Scale")
    expect_healthy(cluster, 5)
    follow(cluster, "Scale", 1)
    expect_healthy(cluster)


def restart_the_api_server(cluster: Cluster) -> None:
    """It lists everything at once, here more than the store's budget for bytes in flight."""
    kinds = {"configmaps": "data", "secrets": "stringData"}
    for kind, field in kinds.items():
        for number in range(50):
            metadata = {"name": f"large-{number}", "labels": {"large": "yes"}}
            cluster.api("POST", f"{CORE}/{kind}", {"metadata": metadata, field: {"a": "a" * 10**6}})
    cluster.restart_api_server()
    for kind in kinds:
        assert len(cluster.items(f"{CORE}/{kind}?labelSelector=large")) == 50
    with urllib.request.urlopen("http://127.0.0.1:2379/metrics", timeout=20) as response:
        metrics = response.read().decode()
    codes = set(re.findall(r'conclave_requests_total\{.*Range.*code="(\w+)"', metrics))
    assert "Ok" in codes and not codes & {"ResourceExhausted", "Unavailable"}, codes
    status = Path(f"/proc/{cluster.servers[0].pid}/status").read_text()
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", status)
    assert int(peak_kib) << 10 < 2 * STORE_QUOTA_BYTES + (256 << 20), peak_kib


def main() -> None:
    assert os.getpid() == 1, "run .ci/kubernetes: this test needs its own namespaces"
    cluster = Cluster(Path(sys.argv[1]))
    began = time.monotonic()
    try:
        cluster.start()
        for step in [
            validate,
            start_with_a_node_missing,
            install,
            drain,
            lose_the_majority,
            restart_all_at_new_addresses,
            upgrade,
            replace_a_member,
            scale,
            restart_the_api_server,
        ]:
            step(cluster)
            print(f"ok: {step.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    except Exception:
        for log in sorted(cluster.scratch.glob("*.log")):
            print(f"\n== {log.name}", *log.read_text().splitlines()[-12:], sep="\n", flush=True)
        raise
    finally:
        cluster.stop()


if __name__ == "__main__":
    main()
