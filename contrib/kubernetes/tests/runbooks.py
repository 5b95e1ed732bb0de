"""Runs the manual's other procedures as written, also on what earlier releases installed."""

import json
import re

import argo
from cluster import Cluster
from common import CORE, LAST_RELEASE, LAST_RELEASE_COMMIT, NAMESPACE, REPOSITORY, run
from extensions import issue_certificates
from kubelet import volume
from object_storage import write_variables
from operating import (
    NO_TLS,
    ROLLOUT,
    STATEFUL_SET,
    UPGRADE,
    are_backups_suspended,
    conclave,
    expect_clean_start,
    expect_healthy,
    expect_live_but_not_ready,
    expect_rejected,
    expect_secure,
    follow,
    kill,
    lose_volumes,
    prepare_section,
)

# What these two installed outlives every upgrade: immutable fields, stored values, and members that
# were founded from --initial-cluster. They are those of 0.1.3 and 0.1.4.
STATIC_MANIFEST = "d1041880:contrib/kubernetes/conclave.yaml"
FIRST_CHART = "733f5fb9:contrib/helm/conclave"
RELEASED_CHART = f"{LAST_RELEASE_COMMIT}:contrib/helm/conclave"
BUDGET = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/conclave"


def evict(cluster: Cluster, name: str) -> int:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    return cluster.request("POST", f"{CORE}/pods/{name}/eviction", eviction)[0]


def start_the_static_manifest_with_a_node_missing(cluster: Cluster) -> None:
    run("kubectl", "cordon", *"cde")
    manifest = run("git", "-C", REPOSITORY, "show", STATIC_MANIFEST)
    run("kubectl", "apply", "--filename=-", stdin=manifest)

    def is_unschedulable() -> bool:
        return "didn't match pod anti-affinity rules" in str(cluster.items(f"{CORE}/pods"))

    cluster.wait("the third pod to find no node of its own", is_unschedulable)
    cluster.wait("two pods", lambda: len(cluster.pods) == 2)
    for name in list(cluster.pods):
        expect_live_but_not_ready(cluster, name)
    run("kubectl", "uncordon", *"cde")
    cluster.execute(ROLLOUT)


def apply_the_manifest(cluster: Cluster) -> None:
    follow(cluster, "Without Helm")
    expect_clean_start(cluster)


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
    kill(cluster, "conclave-2")
    expect_live_but_not_ready(cluster, "conclave-0")
    cluster.held.clear()
    expect_healthy(cluster)


def move_to_helm(cluster: Cluster) -> None:
    cluster.execute("kubectl create configmap conclave --from-literal=CONCLAVE_MAX_TXN_OPS=200")
    follow(cluster, "Move to Helm")
    expect_healthy(cluster)
    assert cluster.pods["conclave-0"].variables["CONCLAVE_MAX_TXN_OPS"] == "200"


def change_to_tls_from_cert_manager(cluster: Cluster) -> None:
    # Argo CD would first run this hook, while there is neither TLS nor a certificate.
    values = "tls.enabled=true,tls.certManager.enabled=true,tls.allowPlaintext=true"
    values += ",trustedNetwork=all"
    hook = f"helm template conclave contrib/helm/conclave -s templates/shrink.yaml --set {values}"
    argo.run_hooks(cluster, [cluster.execute(hook)], "pre")
    cluster.controllers.append(issue_certificates)
    follow(cluster, "Change a running cluster to TLS")
    cluster.controllers.clear()
    conclave(cluster, f"kv get data/first {NO_TLS} --endpoints http://conclave:2379")
    follow(cluster, "Change a running cluster to TLS", 1)
    expect_healthy(cluster)


def add_users_and_client_certificates(cluster: Cluster) -> None:
    """The same command adds a member, which must join with both."""
    cluster.execute("kubectl create secret generic root --from-literal=password='a:$(B) c'")
    values = "auth.enabled=true,auth.secret=root,tls.requireClientCertificates=true"
    values += ",settings.client-cert-auth=true,trustedNetwork="
    cluster.execute(f"{UPGRADE} --set {values},replicas=4")
    cluster.execute(ROLLOUT)
    expect_healthy(cluster, 4)
    expect_secure(cluster)
    expect_rejected(cluster, "kv get data/first --cert= --key=", "certificate")


def remove_a_user(cluster: Cluster) -> None:
    """The manual's command must forget what the file no longer has, and keep all other values."""
    cluster.execute(f"{UPGRADE} --set backup.keep=0")
    user = ("  users:\n", "  users:\n    leaver: {roles: [left], secret: mailer}\n")
    role = ("  roles:\n", "  roles:\n    left: [{access: read, queue: mail-*}]\n")
    for additions in [[user, role], []]:
        notes = cluster.execute(prepare_section(cluster, "Users", *additions)[0].splitlines()[-1])
        assert ("taken literally" in notes) == bool(additions), notes
        assert ("leaver" in conclave(cluster, "user list")) == bool(additions)
        assert ("left" in conclave(cluster, "role list")) == bool(additions)
    assert "--keep=0" in cluster.execute("kubectl get cronjob conclave-backup --output=yaml")


def start_no_empty_cluster(cluster: Cluster) -> None:
    """The move to Helm has set bootstrap.enabled=false."""
    lose_volumes(cluster, *cluster.members())
    expect_live_but_not_ready(cluster, "conclave-0")
    log = cluster.pods["conclave-0"].log
    cluster.wait("the reason to wait", lambda: "there is no snapshot" in log.read_text())


def start_an_empty_cluster_only_once(cluster: Cluster) -> None:
    cluster.execute("helm install conclave contrib/helm/conclave --set trustedNetwork=all")
    cluster.execute(ROLLOUT)
    expect_clean_start(cluster)
    lose_volumes(cluster, *cluster.members())
    expect_live_but_not_ready(cluster, "conclave-0")
    log = cluster.pods["conclave-0"].log
    cluster.wait("the reason to wait", lambda: "a cluster has run" in log.read_text())
    follow(cluster, "Start empty again")
    expect_clean_start(cluster)


def uninstall(cluster: Cluster) -> None:
    follow(cluster, "Uninstall")
    assert cluster.find(f"{CORE}/configmaps/conclave"), "an empty cluster could start"
    follow(cluster, "Uninstall", 1)
    left = cluster.execute("kubectl get pvc,configmap --output=name").split()
    names = {it.split("/")[1] for it in left}
    assert names == {"conclave-backups", "shared", "kube-root-ca.crt"}, left
    cluster.wait("the pods to stop", lambda: not cluster.pods)


def create_claim(cluster: Cluster, name: str, mode: str) -> None:
    spec = {"accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.api(
        "POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec}
    )


def pack_chart(cluster: Cluster, tree: str, file: str) -> str:
    archive = cluster.workspace / file
    run("git", "-C", REPOSITORY, "archive", "--prefix=conclave/", "-o", archive, tree)
    return file


def members_of_the_last_release(cluster: Cluster) -> int:
    return sum(LAST_RELEASE in conclave(cluster, "--version", it) for it in cluster.members())


def member_ids(cluster: Cluster) -> set[str]:
    listed = json.loads(conclave(cluster, "member list --output json"))
    return {it["member_id"] for it in listed["members"]}


def found_a_cluster_with_the_first_chart(cluster: Cluster) -> None:
    create_claim(cluster, "conclave-backups", "ReadWriteOnce")
    write_variables(cluster)
    follow(cluster, "Install")
    first = pack_chart(cluster, FIRST_CHART, "first.tgz")
    chart = ("contrib/helm/conclave", f"{first} --set-string image.tag={LAST_RELEASE}")
    bucket = "url: s3://backups/production\n  secret: conclave-s3"
    default_size = ("storage:\n  size: 30Gi\n", "")
    follow(cluster, "Install", 1, chart, default_size, (bucket, "claim: conclave-backups"))
    expect_clean_start(cluster)
    assert "CONCLAVE_MEMBERS" not in cluster.pods["conclave-0"].variables
    assert are_backups_suspended(cluster)


def upgrade_to_the_released_chart(cluster: Cluster) -> None:
    """With --reuse-values, the release keeps the first chart's defaults, and gets no new ones."""
    chart = pack_chart(cluster, RELEASED_CHART, "released.tgz")
    cluster.execute(f"helm upgrade conclave {chart} --reuse-values")
    cluster.execute(ROLLOUT)
    expect_healthy(cluster)
    assert members_of_the_last_release(cluster) == 3


def upgrade_and_roll_back(cluster: Cluster) -> None:
    # Argo CD could do it too: no immutable field changes.
    rendered = cluster.execute("helm template conclave contrib/helm/conclave --values values.yaml")
    cluster.execute("kubectl apply --dry-run=server --filename=-", rendered)
    members = member_ids(cluster)
    follow(cluster, "Upgrade", 0, ("--reset-then-reuse-values", "--reuse-values"))
    expect_healthy(cluster)
    assert members_of_the_last_release(cluster) == 0
    cluster.execute("helm rollback conclave")
    cluster.execute(ROLLOUT)
    expect_healthy(cluster)
    assert members_of_the_last_release(cluster) == 3
    assert member_ids(cluster) == members, "a member has been replaced"


def upgrade_and_finish(cluster: Cluster) -> None:
    reuse = ("--reset-then-reuse-values", "--reuse-values --set serviceAccount.create=true")
    follow(cluster, "Upgrade", 0, reuse)
    expect_healthy(cluster)
    assert cluster.pods["conclave-0"].spec["serviceAccountName"] == "conclave"
    assert not are_backups_suspended(cluster)
    follow(cluster, "Upgrade", 1, ("=false", "=false,serviceAccount.create=false"))
    expect_healthy(cluster)
    expect_secure(cluster)
    assert members_of_the_last_release(cluster) == 0
    assert cluster.pods["conclave-0"].spec["serviceAccountName"] == "default"


def back_up_to_a_volume(cluster: Cluster) -> None:
    backups = volume(cluster, {"persistentVolumeClaim": {"claimName": "conclave-backups"}})
    assert backups
    old = [backups / f"{NAMESPACE}_conclave-20200101T{hour:02}0000Z.db" for hour in range(24)]
    foreign = backups / "another_conclave-20190101T000000Z.db"
    for file in [foreign, *old]:
        file.write_text("not a snapshot")
    assert "saved" in follow(cluster, "Back up")
    assert sorted(backups.glob("*.db"))[:-1] == [foreign, *old[1:]]
    conclave(cluster, "kv put lost written-after")


def restore_from_an_unshared_volume(cluster: Cluster) -> None:
    (file,) = re.findall(r"(\S+\.db) .* intact", follow(cluster, "Restore an earlier backup"))
    follow(cluster, "Restore")
    follow(cluster, "Restore from an unshared volume", 0, ("FILE", file))
    assert are_backups_suspended(cluster)
    conclave(cluster, "kv put restored before-the-restart")
    cluster.execute("kubectl delete pod conclave-0")
    expect_healthy(cluster, 1)
    follow(cluster, "Restore from an unshared volume", 1)
    expect_healthy(cluster)
    assert "before-the-restart" in conclave(cluster, "kv get restored")
    assert "written-after" not in conclave(cluster, "kv get l --prefix")
    assert not are_backups_suspended(cluster)


def restore_from_a_shared_volume(cluster: Cluster) -> None:
    create_claim(cluster, "shared", "ReadWriteMany")
    cluster.execute(f"{UPGRADE} --set backup.claim=shared")
    assert "saved" in follow(cluster, "Back up")
    follow(cluster, "Restore")
    series = f"{UPGRADE} --set 'restore.from={NAMESPACE}_conclave-*.db'"
    follow(cluster, "Restore", 1, (UPGRADE, series))
    expect_healthy(cluster)


def restart_all_at_new_addresses(cluster: Cluster) -> None:
    cluster.execute("kubectl delete pods --all")
    expect_healthy(cluster)


def shrink_to_one_by_a_rollback(cluster: Cluster) -> None:
    """The others then join again, although their volumes are those of removed members."""
    cluster.execute("helm rollback conclave 2")
    expect_healthy(cluster, 1)
    cluster.execute(f"{UPGRADE} --set replicas=3")
    expect_healthy(cluster)


def refuse_to_shrink_without_a_majority(cluster: Cluster) -> None:
    conclave(cluster, "kv put data/newer only-on-the-volumes")
    expect_healthy(cluster)
    lose_volumes(cluster, "conclave-0", "conclave-1")
    expect_live_but_not_ready(cluster, "conclave-0")
    # Alone on its list, the empty pod would found a cluster.
    code, output = cluster.attempt(f"{UPGRADE} --set replicas=1")
    assert code != 0 and "conclave-shrink" in output, output
    assert cluster.api("GET", STATEFUL_SET)["spec"]["replicas"] == 3
    assert not any(pod.reported_ready for pod in cluster.members().values())


def restore_a_survivor(cluster: Cluster) -> None:
    saved = follow(cluster, "Save a survivor's state")
    assert "saved" in saved, saved
    follow(cluster, "Restore")
    follow(cluster, "Restore", 1)
    expect_healthy(cluster)
    assert "only-on-the-volumes" in conclave(cluster, "kv get data/newer")
