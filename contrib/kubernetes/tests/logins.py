"""Runs the recipes of docs/operating/logins.md for a pod and for CI jobs, on one release."""

import base64
import json
import re
import shlex
import textwrap
import urllib.request

from cluster import Cluster
from common import BINARY, CORE, LOGINS, SUBNET, Object, run
from issuer import Issuer
from kubelet import Pod, request_token
from operating import conclave, expect_clean_start, prepare_section

# The guide's issuers, and their stand-ins once those run.
URLS = {"github": "https://token.actions.githubusercontent.com", "gitlab": "https://gitlab.com"}
ISSUERS: dict[str, Issuer] = {}


def start_issuers(cluster: Cluster) -> None:
    """Writes the guide's issuers.yaml, with the stand-ins' addresses and CA."""
    certs = cluster.workspace / "issuer-certs"
    run(BINARY, "certs", certs, "--hosts", f"{SUBNET}.1")
    cluster.execute(f"kubectl create secret generic issuer-ca --from-file=ca.crt={certs}/ca.pem")
    for name in URLS:
        ISSUERS[name] = Issuer(cluster.scratch / f"{name}-key.pem", certs)
    local = [(f'"{URLS[name]}"', f'"{ISSUERS[name].url}", caSecret: issuer-ca') for name in URLS]
    prepare_section(cluster, "The setting", *local, page=LOGINS)


def log_in_with_a_service_account(cluster: Cluster) -> None:
    start_issuers(cluster)
    if not cluster.find(f"{CORE}/secrets/conclave-root"):
        cluster.execute("kubectl create secret generic conclave-root --from-literal=password=a")
    cluster.execute("kubectl create namespace shop")
    install = ("helm upgrade", "helm upgrade --install -f issuers.yaml --set trustedNetwork=peers")
    chart, application = prepare_section(cluster, "A pod", install, page=LOGINS)
    notes = "".join(map(cluster.execute, chart.splitlines()))
    assert 'audience: "conclave.coordination"' in notes, notes
    expect_clean_start(cluster)
    for line in application.splitlines():
        cluster.execute(line)
    assert "hello" in conclave(cluster, "queue take mail")


def run_script(cluster: Cluster, script: str, **variables: str) -> str:
    """Runs it outside of the pods, with only these credentials."""
    variables["CONCLAVE_ENDPOINTS"] = f"{cluster.pods['conclave-0'].address}:2379"
    assignments = [f"{name}={value}" for name, value in variables.items()]
    return cluster.execute(shlex.join(["env", *assignments, "bash", "-ec", script]))


def run_as_root(cluster: Cluster, script: str) -> str:
    secret = cluster.api("GET", f"{CORE}/secrets/conclave-root")
    password = base64.b64decode(secret["data"]["password"]).decode()
    return run_script(cluster, script, CONCLAVE_USER="root", CONCLAVE_PASSWORD=password)


def prepare_job(cluster: Cluster, name: str, heading: str, file: str, deploy: str) -> str:
    """Returns the guide's file for a CI service. `deploy` is what the job runs under its lock."""
    run_as_root(cluster, prepare_section(cluster, "A CI job", page=LOGINS)[0])
    (flag,) = re.findall(rf"--auth-issuers (name={name},.*)", LOGINS)
    configured = cluster.pods["conclave-0"].variables["CONCLAVE_AUTH_ISSUERS"]
    assert flag.replace(URLS[name], ISSUERS[name].url) in configured, configured
    script = cluster.workspace / "deploy.sh"
    script.write_text(f"#!/bin/sh -e\n{deploy}\nconclave sessions\n")
    script.chmod(0o755)
    prepare_section(cluster, heading, page=LOGINS)
    return (cluster.workspace / file).read_text()


def deploy_from_gitlab(cluster: Cluster) -> None:
    job = prepare_job(cluster, "gitlab", "GitLab", ".gitlab-ci.yml", "")
    ((variable, audience),) = re.findall(r"id_tokens:\s+(\w+): \{aud: (.*)\}", job)
    subject = "project_path:acme/shop:ref_type:branch:ref:main"
    token = ISSUERS["gitlab"].token(subject, audience, 1800)
    (script,) = re.findall(r"script:\s+- (.*)", job)
    assert f"gitlab:{subject}" in run_script(cluster, script, **{variable: token})


def deploy_from_github(cluster: Cluster) -> None:
    """The job outlasts its first token, and one request for a new token fails."""
    seconds = 5
    job = prepare_job(cluster, "github", "GitHub Actions", "deploy.yml", f"sleep {seconds}")
    script = textwrap.dedent(job.split("- run: |\n")[1]).replace("sleep 60", "sleep 0.5")
    issuer, subject = ISSUERS["github"], "repo:acme/shop:environment:production"
    # What the token file contains at each request.
    seen: list[str] = []

    def issue(query: dict[str, str], authorization: str) -> Object | None:
        seen.append("".join(it.read_text() for it in cluster.scratch.glob("conclave.*/token")))
        if authorization != "Bearer runner" or len(seen) == 2:
            return None
        return {"value": issuer.token(subject, query["audience"], seconds)}

    issuer.routes["/token"] = issue
    output = run_script(
        cluster,
        script,
        ACTIONS_ID_TOKEN_REQUEST_URL=f"{issuer.url}/token?api-version=2.0",
        ACTIONS_ID_TOKEN_REQUEST_TOKEN="runner",
        RUNNER_TEMP=str(cluster.scratch),
        CURL_CA_BUNDLE="issuer-certs/ca.pem",
        no_proxy="*",
    )
    assert f"github:{subject}" in output, output
    assert len(seen) > 2 and all(token.count(".") == 2 for token in seen[1:]), seen
    assert not holders(cluster), "the job could not release its lock"


def holders(cluster: Cluster) -> list[tuple[str, int]]:
    """Returns each lock's name and fencing token."""
    locks = json.loads(conclave(cluster, "locks --output json"))["locks"]
    return [(lock["name"], lock["holder"]["token"]) for lock in locks]


def start_holder(cluster: Cluster) -> Pod:
    """Runs the guide's pod with a command that holds a lock."""
    conclave(cluster, "role grant mail readwrite --lock mailer")
    command = ("[queue, put, mail, hello]", "[lock, mailer]")
    prepare_section(cluster, "A pod", command, ("name: hello", "name: holder"), page=LOGINS)
    cluster.execute("kubectl apply -f mailer.yaml")
    cluster.wait("the lock", lambda: holders(cluster))
    (holder,) = (pod for pod in cluster.pods.values() if pod.job == "holder")
    return holder


def renewals(cluster: Cluster) -> int:
    series = r'conclave_requests_total\{method="Session/Renew",code="Ok"\} (\d+)'
    total = 0
    for pod in cluster.members().values():
        with urllib.request.urlopen(f"http://{pod.address}:2381/metrics", timeout=20) as response:
            total += sum(map(int, re.findall(series, response.read().decode())))
    return total


def expect_renewal(cluster: Cluster, holder: Pod) -> None:
    before = renewals(cluster)
    cluster.wait(
        "a renewal", lambda: renewals(cluster) > before or holder.process.poll() is not None
    )
    assert holder.process.poll() is None, holder.log.read_text()


def rejection(cluster: Cluster, member: Pod, token: str) -> str | None:
    """Returns the member's error for a call with this token, if any."""
    flags = f"--endpoints {member.address}:2379 --auth-jwt-token {token}"
    code, output = cluster.attempt(f"conclave sessions {flags}")
    return output if code else None


def expect_accepted(cluster: Cluster, token: str) -> None:
    for member in cluster.members().values():
        error = rejection(cluster, member, token)
        assert not error, error


def token_of(holder: Pod) -> str:
    return (holder.volumes["conclave"] / "token").read_text()


def restart(cluster: Cluster, member: Pod) -> None:
    member.process.terminate()
    assert member.process.wait(30) == 0
    member.start()
    cluster.wait(f"{member.name} to be ready", lambda: member.probe("readiness") == 200)


def rotate(cluster: Cluster, holder: Pod, *keys: str) -> None:
    """Starts the API server with these keys, and gives every pod a token with the last."""
    cluster.start_api_server(*keys)
    for pod in [*cluster.members().values(), holder]:
        pod.renew_tokens()
    expect_accepted(cluster, token_of(holder))


def keep_a_lock(cluster: Cluster) -> None:
    """A token lasts at least ten minutes, so here the holder's ends by the loss of its key."""
    holder = start_holder(cluster)
    held, first = holders(cluster), token_of(holder)
    for_kubernetes = request_token(cluster, holder.pod, {"expirationSeconds": 600})
    assert "audience" in str(rejection(cluster, cluster.pods["conclave-0"], for_kubernetes))

    cluster.stop_api_server()
    for member in cluster.members().values():
        restart(cluster, member)
    assert "issuer k8s" in conclave(cluster, "status")
    expect_accepted(cluster, first)
    expect_renewal(cluster, holder)

    rotate(cluster, holder, "first", "second")
    expect_accepted(cluster, first)

    # The third key makes the members fetch at once, and not within a minute.
    cluster.stop_api_server()
    rotate(cluster, holder, "second", "third")
    assert all(rejection(cluster, member, first) for member in cluster.members().values())
    expect_renewal(cluster, holder)
    assert holders(cluster) == held
