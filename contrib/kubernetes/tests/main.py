"""Runs scenarios on one control plane. usage: main.py SCRATCH_DIRECTORY SCENARIO..."""

import os
import re
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

import chart
import life_cycle
import logins
import runbooks
from cluster import STORE_QUOTA_BYTES, Cluster
from common import CORE, NAMESPACE
from extensions import define_kinds


def prepare(cluster: Cluster) -> None:
    cluster.start()
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ["enforce", "warn"]}
    cluster.api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    cluster.wait("the service account", lambda: cluster.items(f"{CORE}/serviceaccounts"))
    # Shows that the level is enforced, as it will be for the pods that the controller creates.
    pod = {"metadata": {"name": "root"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    status, text = cluster.request("POST", f"{CORE}/pods", pod)
    assert status == 403 and "violates PodSecurity" in text, text
    for name in "abcde":
        cluster.add_node(name)
    define_kinds()


def restart_the_api_server(cluster: Cluster) -> None:
    """It lists everything at once, here more than the store's budget for bytes in flight."""
    kinds = {"configmaps": "data", "secrets": "stringData"}
    for kind, field in kinds.items():
        for number in range(50):
            metadata = {"name": f"large-{number}", "labels": {"large": "yes"}}
            cluster.api("POST", f"{CORE}/{kind}", {"metadata": metadata, field: {"a": "a" * 10**6}})
    cluster.stop_api_server()
    cluster.start_api_server("first")
    for kind in kinds:
        assert len(cluster.items(f"{CORE}/{kind}?labelSelector=large")) == 50
    with urllib.request.urlopen("http://127.0.0.1:2379/metrics", timeout=20) as response:
        metrics = response.read().decode()
    codes = set(re.findall(r'conclave_requests_total\{.*Range.*code="(\w+)"', metrics))
    assert "Ok" in codes and not codes & {"ResourceExhausted", "Unavailable"}, codes
    status = Path(f"/proc/{cluster.servers[0].pid}/status").read_text()
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", status)
    assert int(peak_kib) << 10 < 2 * STORE_QUOTA_BYTES + (256 << 20), peak_kib


# Apart from `chart` and `store`, each needs a control plane on which nothing is installed.
SCENARIOS: dict[str, list[Callable[[Cluster], None]]] = {
    "chart": [
        chart.accept_each_option,
        chart.reject_mistakes,
        chart.protect_each_port,
        chart.restore_only_the_first_member,
        chart.reject_images_that_are_too_old,
        chart.scale_without_a_restart,
        chart.keep_the_released_volumes,
        chart.ignore_the_stored_number_of_founders,
        chart.meet_a_platforms_rules,
        chart.keep_the_users_instance_label,
        chart.end_jobs_that_hang,
        chart.keep_releases_apart,
        chart.deploy_relays,
        chart.choose_alerts,
        chart.fire_alerts,
    ],
    "manifest": [
        runbooks.start_the_static_manifest_with_a_node_missing,
        runbooks.apply_the_manifest,
        runbooks.drain,
        runbooks.lose_the_majority,
        runbooks.move_to_helm,
        runbooks.change_to_tls_from_cert_manager,
        runbooks.add_users_and_client_certificates,
        life_cycle.lose_a_volume,
        runbooks.start_no_empty_cluster,
    ],
    "helm": [
        life_cycle.install_with_helm,
        runbooks.remove_a_user,
        *life_cycle.STEPS,
        runbooks.shrink_to_one_by_a_rollback,
        runbooks.refuse_to_shrink_without_a_majority,
        runbooks.restore_a_survivor,
    ],
    "argo": [
        life_cycle.install_with_argo,
        *life_cycle.STEPS,
        runbooks.restart_all_at_new_addresses,
    ],
    "released": [
        runbooks.found_a_cluster_with_the_first_chart,
        runbooks.upgrade_to_the_released_chart,
        runbooks.upgrade_and_roll_back,
        runbooks.upgrade_and_finish,
        life_cycle.lose_a_volume,
        runbooks.back_up_to_a_volume,
        runbooks.restore_from_an_unshared_volume,
        runbooks.restore_from_a_shared_volume,
        runbooks.uninstall,
    ],
    "trial": [runbooks.start_an_empty_cluster_only_once],
    "logins": [
        logins.log_in_with_a_service_account,
        logins.deploy_from_gitlab,
        logins.deploy_from_github,
        logins.keep_a_lock,
    ],
    "store": [restart_the_api_server],
}


def main() -> None:
    assert os.getpid() == 1, "run .ci/kubernetes: this test needs its own namespaces"
    cluster = Cluster(Path(sys.argv[1]))
    steps = [step for name in sys.argv[2:] for step in SCENARIOS[name]]
    began = time.monotonic()
    try:
        for step in [prepare, *steps]:
            step(cluster)
            print(f"ok: {step.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    except Exception:
        for log in sorted(cluster.scratch.glob("*.log"), key=os.path.getmtime)[-12:]:
            print(f"\n== {log.name}", *log.read_text().splitlines()[-12:], sep="\n", flush=True)
        raise
    finally:
        cluster.stop()


if __name__ == "__main__":
    main()
