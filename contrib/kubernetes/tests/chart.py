"""Checks what the chart renders, without starting pods."""

import json
import re
import shlex
import shutil
import subprocess
from collections import defaultdict

from cluster import Cluster
from common import BINARY, MANUAL, NAMESPACE, REPOSITORY, Object, run
from kubelet import expand
from operating import prepare_section

CHART = REPOSITORY / "contrib/helm/conclave"
TRUST = "--set=trustedNetwork=all"
BACKUP = "backup.enabled=true,backup.claim=backups"
AUTH = "auth.enabled=true,auth.secret=root"
BUCKET = "backup.enabled=true,backup.url=s3://bucket/a/,backup.secret=s3"
RESTORE = f"{BACKUP},bootstrap.enabled=false,restore.snapshot=a"
CERT_MANAGER = "tls.enabled=true,tls.certManager.enabled=true"
RELAY = "relay.enabled=true,relay.secret=shop"
ISSUER = "auth.issuers[0].name=a,auth.issuers[0].audience=b,auth.issuers[0].url=https://c"
# Each option, and a text that is rendered only with it.
OPTIONS = {
    "tls.enabled=true,tls.serverSecret=a,tls.peerSecret=b": "--peer-tls=only",
    CERT_MANAGER: "kind: Certificate",
    f"{CERT_MANAGER},tls.certManager.issuerRef.name=ours": "name: ours",
    f"{CERT_MANAGER},tls.certManager.extraDnsNames={{a.example}}": "- a.example",
    f"{CERT_MANAGER},tls.requireClientCertificates=true": "--trusted-ca-file",
    f"{CERT_MANAGER},tls.allowPlaintext=true": "--peer-tls=both",
    AUTH: "--create-root",
    BACKUP: "--keep=24",
    f"{BACKUP},backup.keep=0": "--keep=0",
    f"{RESTORE},restore.largeRevisions=true": "--large",
    "bootstrap.enabled=false": "CONCLAVE_JOIN:",
    f"{BUCKET},backup.caSecret=ca": f'FROM: "s3://bucket/a/{NAMESPACE}_conclave-*.db"',
    BUCKET: 'CONCLAVE_RESTORE_STRICT: "true"',
    "restore.strict=false": 'CONCLAVE_RESTORE_STRICT: "false"',
    f"{BUCKET},restore.foreign=true": "CONCLAVE_RESTORE_FOREIGN",
    f"{RESTORE},restore.keepFounding=true": "--keep-founding",
    "restore.keepFounding=true": "CONCLAVE_KEEP_FOUNDING",
    "bootstrap.foundEmpty=2027-01-31": 'CONCLAVE_FOUND_EMPTY: "2027-01-31"',
    "restore.from=s3://other/a.db": 'FROM: "s3://other/a.db"',
    f"{RESTORE},restore.from=a-*.db": 'FROM: "/backups/a-*.db"',
    f"{AUTH},auth.users.a.secret=b,auth.users.a.secretKey=c,auth.users.gone=null": "key: c\n",
    f"{AUTH},auth.users.a.secret=b": "--keep-others",
    f"{AUTH},auth.prune=true": "--prune",
    "auth.kubernetes.enabled=true,auth.kubernetes.audience=a": "k8s,audience=a,",
    f"{ISSUER},auth.issuers[0].claim=d,auth.issuers[0].keys=https://e": "c,claim=d,keys=https://e",
    "shrink.force=true": "--force",
    "networkPolicy.enabled=true": "kind: NetworkPolicy",
    "podMonitor.enabled=true,podMonitor.labels.release=main": "kind: PodMonitor",
    "alerts.enabled=true,alerts.ruleLabels.severity=page": "severity: page",
    "spread.nodes=preferred,spread.zones=required": "DoNotSchedule",
    "tolerations[0].key=dedicated,tolerations[0].operator=Exists": "key: dedicated",
    "priorityClassName=critical,nodeSelector.disk=ssd": "priorityClassName: critical",
    "podLabels.team=a,podAnnotations.owner=b,image.pullSecrets={registry}": "imagePullSecrets",
    "serviceAccount.name=ours": 'serviceAccountName: "ours"',
    "serviceAccount.create=true,serviceAccount.annotations.role=a": "role: a",
    "resources.cpuLimit=0.25": "cpu: 0.25",
    "quota=128Mi": "memory: 768Mi",
    "quota=8Gi,connections=10000,storage.size=1.5T": "memory: 19200Mi",
    "quota=16Gi,bootstrap.enabled=false": "memory: 33280Mi",
    "image.tag=ours": "conclave:ours",
    f"{BACKUP},alerts.enabled=true,backup.schedule=@daily": "> 26 * 3600",
    f"{BACKUP},alerts.enabled=true,backup.schedule=@weekly,backup.alertAfterHours=170": "> 170 *",
    "resources.memory=64Gi,storage.className=fast": "memory: 64Gi",
    "replicas=5": "conclave-4=http",
    "settings.log-format=json,ipv6=true": "--log-format=json",
    "extraEnv[0].name=A,extraEnv[0].value=b": "name: A\n",
    "extraVolumes[0].name=jwt,extraVolumes[0].secret.secretName=jwt,"
    "extraVolumeMounts[0].name=jwt,extraVolumeMounts[0].mountPath=/jwt": "mountPath: /jwt",
}
# Each option that is on by default, and a text that is no longer rendered without it.
DEFAULTS = {
    "replicas=7": "conclave-shrink",
    "podDisruptionBudget.enabled=false": "PodDisruptionBudget",
    "spread.nodes=none": "podAntiAffinity",
    "spread.zones=none": "topologySpreadConstraints",
    "podSecurityContext.runAsUser=null": "runAsUser",
}
EVERYTHING = ",".join(list(OPTIONS)[1:])
# Values that Helm must reject, and a part of its message.
MISTAKES = {
    "replicaCount=5": "replicaCount",
    "backup.kep=3": "kep",
    "backup.keep=-1": "keep",
    "backup.schedule=hourly": "schedule",
    "quota=2GB": "quota",
    "spread.zones=yes": "zones",
    "networkPolicy.clients[0].podSelector.app=a": "app",
    "resources.memory=1Gi": "needs at least 4352Mi",
    "resources.cpuLimit=0.2": "at least the request of 250m",
    "resources.cpuLimit=two": "cpuLimit",
    "jobs.cpuLimit=50m": "at least the request of 100m",
    r"jobs.podLabels.app\.kubernetes\.io/name=conclave": "jobs.podLabels must not",
    "serviceAccount.annotations.role=a": "without serviceAccount.create",
    "storage.size=8.5G": "needs at least 8448Mi",
    f"{BACKUP},alerts.enabled=true,backup.schedule=0 3 * * 0": "set backup.alertAfterHours",
    "settings.snapshot-dir=/backups": "needs a volume",
    "tls.enabled=true": "tls.enabled needs",
    "tls.certManager.enabled=true": "without tls.enabled",
    "auth.enabled=true": "needs auth.secret",
    "backup.enabled=true": "need backup.url",
    "backup.url=https://bucket.example": "url",
    "backup.url=s3://bucket/a.db": "must name a bucket or folder",
    "backup.secret=s3": "without backup.url",
    f"{BUCKET},restore.from=a.db": "need backup.claim",
    f"{BACKUP},restore.from=/elsewhere/a.db": "from",
    "auth.users.a.secret=a": "without auth.enabled",
    f"{AUTH},auth.users.a.password=a": "password",
    f"{AUTH},auth.users.root.secret=a": "must not list root",
    f"{AUTH},auth.users.a.roles={{b}}": "auth.roles does not list",
    f"{AUTH},auth.roles.a[0].access=read,auth.roles.a[0].queues=b": "queues",
    f"{AUTH},auth.file=users.yaml": "--set-file",
    f"{AUTH},auth.file=auth: {{}},auth.users.a.secret=a": "cannot be combined",
    f"{AUTH},auth.file=users: {{}}": "may have only auth",
    f"{AUTH},auth.file=# nothing": "auth must be a map",
    f"{AUTH},auth.file=auth: {{prune: 'false'}}": "must be a bool",
    f"{AUTH},auth.file=auth: {{users: {{a: {{password: b}}}}}}": "has the key password",
    f"{AUTH},auth.file=auth: {{users: {{root: {{}}}}}}": "must not list root",
    "auth.kubernetes.audience=a": "without auth.kubernetes.enabled",
    "auth.issuers[0].name=a,auth.issuers[0].url=https://c": "audience",
    rf"{ISSUER},auth.issuers[0].audience=b\,claim=email": "audience",
    f"{ISSUER},auth.issuers[0].name=spiffe": "must not be spiffe",
    f"{ISSUER},auth.issuers[0].url=http://c": "must begin with https://",
    f"{ISSUER},auth.issuers[0].keys=/keys.json": "needs a volume",
    "settings.auth-issuers=name=a": "set auth.issuers instead",
    "alerts.enabled=true,alerts.rules.NoLeader.enabled=false": "names no alert",
    "relay.enabled=true": "needs relay.secret",
    f"{RELAY},{AUTH}": "relay.user must name",
    f"{RELAY},relay.user=a": "relay.user must name",
    "trustedNetwork=yes": "trustedNetwork",
    "settings.trusted-network=all": "set trustedNetwork instead",
    "bootstrap.foundEmpty=today": "foundEmpty",
    "restore.foreign=true": "without restore.from",
    "settings.members=a": "is not allowed",
    "settings.quota-backend-bytes=1": "set quota instead",
    f"{CERT_MANAGER},settings.client-cert-auth=true": "needs tls.requireClientCertificates",
    "settings.force-new-cluster=true": "is not allowed",
}


def template(values: str, release: str = "conclave", namespace: str = NAMESPACE) -> list[str]:
    options = [f"--namespace={namespace}", "--kube-version=1.30.0-gke.1", TRUST, f"--set={values}"]
    return ["helm", "template", release, str(CHART), *options]


def accept(*rendered: str) -> list[Object]:
    """Returns the objects as the API server would store them. Pod Security warnings are errors."""
    strict = ["--dry-run=server", "--validate=strict", "--warnings-as-errors", "--output=json"]
    applied = run("kubectl", "apply", *strict, "--filename=-", stdin="\n".join(rendered))
    return list(json.loads(applied)["items"])


def pod_templates(objects: list[Object]) -> dict[str, Object]:
    """Returns them by the name of their owner."""
    return {
        it["metadata"]["name"]: it["spec"].get("jobTemplate", it)["spec"]["template"]
        for it in objects
        if it["kind"] in ("StatefulSet", "Job", "CronJob")
    }


def accept_each_option(_: Cluster) -> None:
    default = run(*template(""))
    rendered = {values: run(*template(values)) for values in OPTIONS | DEFAULTS}
    for values, text in OPTIONS.items():
        assert text in rendered[values] and text not in default, values
    for values, text in DEFAULTS.items():
        assert text in default and text not in rendered[values], values
    everything = run(*template(EVERYTHING))
    assert everything == run(*template(EVERYTHING), "--is-upgrade"), "Argo CD would differ"
    # Many objects are the same with most options.
    documents = {it for text in [everything, *rendered.values()] for it in text.split("\n---\n")}
    accept(*(f"---\n{it}" for it in documents))
    # Helm reads a number in a file as a float.
    large = "settings: {snapshot-count: 2000000}"
    assert "--snapshot-count=2000000" in run(*template(""), "--values=-", stdin=large)
    assert "log-format" not in run(*template("settings.log-format=null"))


def expect_mistake(values: str, reason: str) -> None:
    done = subprocess.run(template(values), capture_output=True, text=True, timeout=120)
    assert done.returncode != 0 and reason in done.stderr, (values, done.stderr)


def reject_mistakes(_: Cluster) -> None:
    for values, reason in MISTAKES.items():
        expect_mistake(values, reason)


def protect_each_port(_: Cluster) -> None:
    certificates = f"{CERT_MANAGER},tls.requireClientCertificates=true"
    for values, needed in {
        "trustedNetwork=": "all",
        "trustedNetwork=peers": "all",
        "trustedNetwork=,networkPolicy.enabled=true": "all",
        f"trustedNetwork=,{AUTH}": "peers",
        f"trustedNetwork=,{CERT_MANAGER}": "clients",
        f"trustedNetwork=,{certificates},tls.allowPlaintext=true": "all",
    }.items():
        expect_mistake(values, f"add --set trustedNetwork={needed}")
        run(*template(f"{values},trustedNetwork={needed}"))
    for values in [certificates, f"{CERT_MANAGER},{AUTH}"]:
        objects = accept(run(*template(f"trustedNetwork=,{values}")))
        (policy,) = (it["spec"] for it in objects if it["kind"] == "NetworkPolicy")
        (public,) = (it["ports"] for it in policy["ingress"] if "from" not in it)
        ports = {n for it in public for n in range(it["port"], it.get("endPort", it["port"]) + 1)}
        assert ports >= {2379, 2381} and 2380 not in ports
    assert "NetworkPolicy" not in run(*template(f"{AUTH},networkPolicy.peers=false"))


def restore_only_the_first_member(cluster: Cluster) -> None:
    specs = {it["kind"]: it.get("spec", {}) for it in accept(run(*template(f"{RESTORE},{AUTH}")))}
    assert "Job" not in specs, "a hook can fail the revision of a restore"
    (container,) = specs["StatefulSet"]["template"]["spec"]["initContainers"]
    # Only the first pod gets as far as the file.
    for pod, reason in {"conclave-0": "/backups/a", "conclave-1": "initial-cluster"}.items():
        words = [expand(it, {"POD_NAME": pod, "DOMAIN": "peers"}) for it in container["args"]]
        code, output = cluster.attempt(shlex.join([BINARY, *words]))
        assert code != 0 and reason in output, output


def scale_without_a_restart(_: Cluster) -> None:
    small, large = (accept(run(*template(f"{BUCKET},{AUTH},replicas={it}"))) for it in (1, 7))
    assert pod_templates(small)["conclave"] == pod_templates(large)["conclave"]


def keep_the_released_volumes(_: Cluster) -> None:
    """Only a release that is known to be new gets the larger default."""
    assert "storage: 20Gi" in run(*template(""))
    assert "storage: 30Gi" in run("helm", "install", "new", CHART, TRUST, "--dry-run=server")


def ignore_the_stored_number_of_founders(_: Cluster) -> None:
    assert run(*template("bootstrap.members=5")) == run(*template(""))


def reject_images_that_are_too_old(_: Cluster) -> None:
    for tag in ["0.1.0", "0.1.6", "v0.1.4-arm64", f"0.1.6@sha256:{'0' * 64}"]:
        expect_mistake(f"image.tag={tag}", f"is {tag}, but this chart needs an image of 0.1.7")
    default = run(*template(f"{EVERYTHING},image.tag=ours"))
    for tag in ["0.1.7", "v0.1.7-arm64", "0.1.40", "10.1.4", "latest"]:
        rendered = run(*template(f"{EVERYTHING},image.tag={tag}"))
        assert rendered == default.replace("conclave:ours", f"conclave:{tag}"), tag


def meet_a_platforms_rules(cluster: Cluster) -> None:
    """The values come from a parent chart, where null does not remove a default."""
    values = {
        "auth": {"enabled": True, "secret": "root"},
        "backup": {"enabled": True, "claim": "backups"},
        "serviceAccount": {"create": True},
        "trustedNetwork": "peers",
        "fixedIds": False,
        "resources": {"cpuLimit": 1.5},
        "podAnnotations": {"mesh": "on", "team": "a"},
        "jobs": {"cpuLimit": 1, "podAnnotations": {"mesh": ""}, "podLabels": {"batch": "true"}},
    }
    parent = cluster.scratch / "parent"
    shutil.copytree(CHART, parent / "charts/conclave")
    (parent / "Chart.yaml").write_text("{apiVersion: v2, name: parent, version: 1.0.0}")
    (parent / "values.yaml").write_text(json.dumps({"conclave": values}))
    objects = accept(run("helm", "template", "app", parent))
    pods = pod_templates(objects)
    assert len(pods) == 5
    for it in [*objects, *pods.values()]:
        assert it["metadata"]["labels"]["app.kubernetes.io/instance"] == "app"
    accounts = {it["metadata"]["name"] for it in objects if it["kind"] == "ServiceAccount"}
    for name, pod in pods.items():
        is_job, spec = name != "app-conclave", pod["spec"]
        assert spec["serviceAccountName"] in accounts
        assert not spec["securityContext"].keys() & {"runAsUser", "runAsGroup", "fsGroup"}
        assert spec["containers"][0]["resources"]["limits"]["cpu"] == ("1" if is_job else "1500m")
        assert pod["metadata"]["annotations"] == {"mesh": "" if is_job else "on", "team": "a"}
        assert ("batch" in pod["metadata"]["labels"]) == is_job


def keep_the_users_instance_label(_: Cluster) -> None:
    paths = ["podLabels", "podMonitor.labels", "alerts.labels"]
    labels = ",".join(rf"{it}.app\.kubernetes\.io/instance=ours" for it in paths)
    values = "podMonitor.enabled=true,alerts.enabled=true"
    plain, labelled = run(*template(values)), run(*template(f"{values},{labels}"))
    assert labelled.count("/instance: ours") == len(paths) + 2, "podLabels also apply to hooks"
    assert labelled.count("/instance:") == plain.count("/instance:"), "a duplicate key"


def end_jobs_that_hang(_: Cluster) -> None:
    specs = {
        it["metadata"]["name"]: it.get("spec", {})
        for it in accept(run(*template(f"{AUTH},{BACKUP}")))
    }
    assert specs["conclave-auth"]["activeDeadlineSeconds"] > 300, "before Helm's own timeout"
    job = specs["conclave-backup"]["jobTemplate"]["spec"]
    pod = job["template"]["spec"]
    assert pod["activeDeadlineSeconds"] < job["activeDeadlineSeconds"], "the log would be deleted"


def keep_releases_apart(cluster: Cluster) -> None:
    """No two releases have an object of the same name, and none selects the pods of another."""
    releases = ["conclave", "prod", "1.2", "a" * 52 + "b", "a" * 52 + "c", "conclave" + "d" * 37]
    # A name that YAML would read as a number.
    cluster.api("POST", "/api/v1/namespaces", {"metadata": {"name": "123"}})
    values = f"{EVERYTHING},restore.snapshot=,serviceAccount.name="
    objects = accept(*(run(*template(values, release, "123")) for release in releases))
    assert len({(it["kind"], it["metadata"]["name"]) for it in objects}) == len(objects)
    by_kind = defaultdict(list)
    for it in objects:
        by_kind[it["kind"]].append(it.get("spec", it))
    jobs = by_kind["Job"] + [it["jobTemplate"]["spec"] for it in by_kind["CronJob"]]
    pods = [it["template"]["metadata"]["labels"] for it in by_kind["StatefulSet"] + jobs]

    def selected(labels: Object) -> int:
        return sum(labels.items() <= pod.items() for pod in pods)

    for service in by_kind["Service"]:
        assert selected(service["selector"]) == 1
    for it in by_kind["PodDisruptionBudget"] + by_kind["PodMonitor"]:
        assert selected(it["selector"]["matchLabels"]) == 1
    for policy in by_kind["NetworkPolicy"]:
        assert selected(policy["podSelector"]["matchLabels"]) == 1
        sources = [rule["from"][0]["podSelector"]["matchLabels"] for rule in policy["ingress"][:2]]
        assert [selected(it) for it in sources] == [1, 5], "the members, and the five jobs"


def deploy_relays(cluster: Cluster) -> None:
    guide = (REPOSITORY / "docs/operating/relay.md").read_text()
    (values,) = re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL)
    accept(run(*template(""), "--values=-", stdin=values))
    specs = defaultdict(list)
    for it in accept(run(*template(f"{EVERYTHING},{RELAY},relay.user=a,relay.cpuLimit=1"))):
        specs[it["kind"]].append(it.get("spec", {}))
    pod = specs["Deployment"][0]["template"]
    labels, (container,) = pod["metadata"]["labels"].items(), pod["spec"]["containers"]
    assert not any(it["selector"].items() <= labels for it in specs["Service"])
    assert sum(it["selector"]["matchLabels"].items() <= labels for it in specs["PodMonitor"]) == 1
    admitted = specs["NetworkPolicy"][0]["ingress"][1]["from"][1]
    assert admitted["podSelector"]["matchLabels"].items() <= labels
    variables = json.dumps(container["env"])
    assert "root" not in variables and '"key": "c"' in variables, variables
    # The flags are valid if it gets as far as the file.
    words = [BINARY, *container["args"], "--listen-metrics=127.0.0.1:0"]
    words.remove("--keep-trying")
    _, output = cluster.attempt(shlex.join(words))
    assert f"{container['volumeMounts'][0]['mountPath']}/url: No such file" in output, output


def choose_alerts(cluster: Cluster) -> None:
    prepare_section(cluster, "Monitoring")
    off = ",".join(
        f"alerts.rules.ConclaveBackup{it}.enabled=false" for it in ["Missing", "Suspended"]
    )
    rendered = run(*template(f"{BACKUP},{off}"), "--values", cluster.workspace / "monitoring.yaml")
    (groups,) = (it["spec"]["groups"] for it in accept(rendered) if it["kind"] == "PrometheusRule")
    assert "conclave-backups" not in [it["name"] for it in groups]
    severities = {it["alert"]: it["labels"]["severity"] for it in groups[0]["rules"]}
    assert severities.pop("ConclaveNoLeader") == "page"
    assert set(severities.values()) == {"ticket"} and "ConclaveJobsFail" not in severities


def backlog_test(job: str) -> Object:
    """A test for promtool: the manual's query for KEDA counts each job once."""
    (query,) = re.findall(r" query: (.*)", MANUAL)
    name = f'conclave_queue_jobs{{job="{job}",queue="mail"'
    series = [
        {"series": f'{name},instance="{member}",status="{status}"}}', "values": count}
        for member in "abc"
        for status, count in {"ready": "40", "claimed": "2", "dead": "100"}.items()
    ]
    check = {"expr": query, "eval_time": "0m", "exp_samples": [{"labels": "{}", "value": 42}]}
    return {"interval": "1m", "input_series": series, "promql_expr_test": [check]}


def fire_alerts(cluster: Cluster) -> None:
    objects = accept(run(*template(f"alerts.enabled=true,podMonitor.enabled=true,{BACKUP}")))
    specs = {it["kind"]: it.get("spec", {}) for it in objects}
    job = specs["PodMonitor"]["podMetricsEndpoints"][0]["relabelings"][0]["replacement"]
    rules = specs["PrometheusRule"]
    source = (REPOSITORY / "docs/monitoring/alerts.yaml").read_text()
    shared = [it for group in rules["groups"][:-1] for it in group["rules"]]
    assert [it["alert"] for it in shared] == re.findall(r"- alert: (\w+)", source)
    assert all(f'job="{job}"' in it["expr"] for it in shared)
    cron_job = f'{{namespace="{NAMESPACE}",cronjob="conclave-backup"}}'
    created = {f"kube_cronjob_created{cron_job}": "0x300"}
    succeeded = f"kube_cronjob_status_last_successful_time{cron_job}"
    suspended = f"kube_cronjob_spec_suspend{cron_job}"

    def gauges(**values: float) -> dict[str, str]:
        return {f'conclave_{name}{{job="{job}"}}': f"{it}x20" for name, it in values.items()}

    # The alert, the series by minute, a time, and whether the alert fires then.
    cases = [
        ("NoLeader", {f'conclave_has_leader{{job="{job}"}}': "0x9"}, "5m", True),
        ("NoLeader", {'conclave_has_leader{job="another"}': "0x9"}, "5m", False),
        ("Down", {'conclave_info{job="another"}': "1x9"}, "5m", True),
        ("QueueDiskFilling", gauges(queue_disk_bytes=70, queue_disk_limit_bytes=100), "5m", False),
        ("QueueDiskFilling", gauges(queue_disk_bytes=80, queue_disk_limit_bytes=100), "5m", True),
        ("QueueDiskFilling", gauges(queue_disk_bytes=80, queue_disk_limit_bytes=0), "5m", False),
        ("QueueDiskShort", gauges(queue_disk_short=0), "1m", False),
        ("QueueDiskShort", gauges(queue_disk_short=1), "1m", True),
        ("DiskNearlyFull", gauges(disk_free_bytes=2e9, state_bytes=1e6), "10m", False),
        ("DiskNearlyFull", gauges(disk_free_bytes=2e9, state_bytes=5e8), "10m", True),
        ("DiskNearlyFull", gauges(disk_free_bytes=0, state_bytes=1e6), "10m", False),
        ("JobBodiesMissing", gauges(job_bodies_missing=3), "5m", False),
        ("JobBodiesMissing", gauges(job_bodies_missing=3), "15m", True),
        ("RelayDown", gauges(relay_active=1), "5m", False),
        ("RelayDown", gauges(relay_active=0), "5m", True),
        ("BackupMissing", created, "2h", False),
        ("BackupMissing", created, "4h", True),
        ("BackupMissing", created | {succeeded: "0+60x300"}, "5h", False),
        ("BackupMissing", created | {succeeded: "3600x300"}, "5h", True),
        ("BackupMissing", {}, "1h", True),
        ("BackupSuspended", {suspended: "1x90"}, "70m", True),
        ("BackupSuspended", {suspended: "1x30 0x60"}, "70m", False),
    ]
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": it} for name, it in series.items()],
            "promql_expr_test": [
                {
                    "expr": f'count(ALERTS{{alertname="Conclave{alert}",alertstate="firing"}})',
                    "eval_time": time,
                    "exp_samples": [{"labels": "{}", "value": 1}] if fires else [],
                }
            ],
        }
        for alert, series, time, fires in cases
    ]
    (cluster.scratch / "rules.json").write_text(json.dumps(rules))
    file = cluster.scratch / "alerts.json"
    file.write_text(
        json.dumps({"rule_files": ["rules.json"], "tests": [*tests, backlog_test(job)]})
    )
    run("promtool", "test", "rules", file)
