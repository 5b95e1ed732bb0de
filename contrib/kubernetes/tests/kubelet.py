"""A stand-in for the kubelet.

Each pod gets a network namespace with a new address. Each container gets a read-only root directory
that, like the image, has no shell.
"""

import base64
import functools
import http.client
import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from common import CORE, LAST_RELEASE, LAST_RELEASE_COMMIT, REPOSITORY, SUBNET, Object, run

if TYPE_CHECKING:
    from cluster import Cluster

# A user namespace maps only one user, so pods cannot run as another.
CAN_SWITCH_USER = Path("/proc/self/uid_map").read_text().split()[2] != "1"
# Every command logs in, and a busy machine takes seconds to check a password at the default cost.
CHEAP_LOGINS = {"CONCLAVE_BCRYPT_COST": "4"}
# As on nodes with more than two cores.
IO_THREADS = {"CONCLAVE_IO_THREADS": "2"}


@functools.cache
def image_defaults(is_released: bool) -> tuple[list[str], dict[str, str]]:
    """Returns the Dockerfile's entrypoint and environment."""
    text = (REPOSITORY / "Dockerfile").read_text()
    if is_released:
        text = run("git", "-C", REPOSITORY, "show", f"{LAST_RELEASE_COMMIT}:Dockerfile")
    lines = text.replace("\\\n", " ").splitlines()
    fields = dict(line.split(" ", 1) for line in lines if line.startswith(("ENV ", "ENTRYPOINT ")))
    variables = dict(pair.split("=", 1) for pair in fields["ENV"].split())
    return json.loads(fields["ENTRYPOINT"]), {"PATH": "/usr/local/bin", **variables}


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME). Unlike the kubelet, fails if NAME is not defined."""
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)


def core_of(pod: Object) -> str:
    """Returns the API's path for the pod's namespace."""
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}"


def pod_volume(cluster: "Cluster", pod: Object, source: Object) -> Path | None:
    """Like `volume`, also for one with the token of the pod's service account."""
    if "projected" not in source:
        return volume(cluster, source)
    path = new_volume(cluster, {}, 0)
    project(cluster, pod, source["projected"], path)
    return path


def project(cluster: "Cluster", pod: Object, projected: Object, directory: Path) -> None:
    """Writes a new token and the ConfigMaps into a volume. Each file changes atomically."""
    files: dict[str, str] = {}
    for source in projected["sources"]:
        if token := source.get("serviceAccountToken"):
            files[token["path"]] = request_token(cluster, pod, token)
        elif reference := source.get("configMap"):
            data = cluster.api("GET", f"{core_of(pod)}/configmaps/{reference['name']}")["data"]
            files |= {item["path"]: data[item["key"]] for item in reference["items"]}
    for name, text in files.items():
        (directory / "..new").write_text(text)
        (directory / "..new").replace(directory / name)


def request_token(cluster: "Cluster", pod: Object, source: Object) -> str:
    metadata, account = pod["metadata"], pod["spec"]["serviceAccountName"]
    spec = {
        "audiences": [source["audience"]] if "audience" in source else [],
        "expirationSeconds": source["expirationSeconds"],
        "boundObjectRef": {"kind": "Pod", "name": metadata["name"], "uid": metadata["uid"]},
    }
    path = f"{core_of(pod)}/serviceaccounts/{account}/token"
    return str(cluster.api("POST", path, {"spec": spec})["status"]["token"])


def volume(cluster: "Cluster", source: Object) -> Path | None:
    """Returns a volume's directory, or None while its claim or Secret does not exist."""
    if "secret" in source:
        return secret_volume(cluster, source["secret"])
    if "configMap" in source:
        return new_volume(cluster, read(cluster, "configmaps", source["configMap"]), 0o644)
    if "emptyDir" in source:
        path = new_volume(cluster, {}, 0)
        path.chmod(0o777)
        return path
    name = source["persistentVolumeClaim"]["claimName"]
    claim = cluster.find(f"{CORE}/persistentvolumeclaims/{name}")
    if not claim:
        return None
    path = cluster.scratch / f"{claim['metadata']['uid']}.{claim['spec']['accessModes'][0]}"
    if not path.exists():
        # A new ext4 file system.
        path.mkdir(0o755)
        (path / "lost+found").mkdir(0o700)
    return path


def secret_volume(cluster: "Cluster", source: Object) -> Path | None:
    data = read(cluster, "secrets", {"name": source["secretName"], "optional": True})
    if not data and not source.get("optional"):
        return None
    files = {item["path"]: data[item["key"]] for item in source["items"] if data}
    return new_volume(cluster, files, source["defaultMode"])


def new_volume(cluster: "Cluster", files: dict[str, str], mode: int) -> Path:
    path = cluster.scratch / f"volume-{time.monotonic_ns()}"
    path.mkdir()
    for name, text in files.items():
        (path / name).write_text(text)
        (path / name).chmod(mode)
    return path


def read(cluster: "Cluster", kind: str, reference: Object) -> dict[str, str]:
    """Returns the data of a Secret or ConfigMap. Only an optional one may be missing."""
    found = cluster.find(f"{CORE}/{kind}/{reference['name']}")
    assert found or reference.get("optional"), reference
    data: dict[str, str] = found["data"] if found else {}
    if kind == "secrets":
        return {key: base64.b64decode(value).decode() for key, value in data.items()}
    return data


class Pod:
    """One pod's sandbox. It runs the init containers, and then its only other container."""

    def __init__(
        self, cluster: "Cluster", pod: Object, number: int, volumes: dict[str, Path]
    ) -> None:
        self.cluster, self.volumes = cluster, volumes
        self.pod, self.core = pod, core_of(pod)
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.name: str = self.metadata["name"]
        self.job: str | None = self.metadata["labels"].get("job-name")
        (main,) = self.spec["containers"]
        self.later: list[Object] = [*self.spec.get("initContainers", []), main]
        self.container = self.later.pop(0)
        self.address = f"{SUBNET}.{number}"
        self.sandbox = f"pod{number}"
        self.log = cluster.scratch / f"{self.name}.{number}.log"
        self.variables: dict[str, str] = {}
        self.exit_codes: list[int] = []
        self.reported_ready: bool | None = None
        self.connect()
        self.attach()
        self.mount()
        self.start()

    def connect(self) -> None:
        name = self.sandbox
        for command in [
            f"netns add {name}",
            f"link add {name} type veth peer name eth0 netns {name}",
            f"link set {name} master pods up",
            f"-n {name} address add {self.address}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ]:
            run("ip", *command.split())

    def attach(self) -> None:
        for other in self.cluster.pods.values():
            for path in set(other.volumes.values()) & set(self.volumes.values()):
                assert path.suffix == ".ReadWriteMany", f"{self.name} and {other.name} need {path}"
        group = self.spec["securityContext"].get("fsGroup")
        if group is None or not CAN_SWITCH_USER:
            return
        for directory in self.volumes.values():
            for path in [directory, *directory.iterdir()]:
                os.chown(path, -1, group)
            directory.chmod(0o2775)

    def is_released(self) -> bool:
        return bool(self.container["image"].endswith(f":{LAST_RELEASE}"))

    def mount(self) -> None:
        self.root = self.cluster.scratch / f"{self.sandbox}-{self.container['name']}"
        self.root.mkdir()
        run("mount", "--bind", "-o", "ro", self.cluster.image, self.root)
        run("mount", "--rbind", "/proc", self.root / "proc")
        run("mount", "--bind", "/dev/null", self.root / "dev/null")
        if self.is_released():
            released = REPOSITORY / f"target/released/conclave-{LAST_RELEASE}"
            run("mount", "--bind", "-o", "ro", released, self.root / "usr/local/bin/conclave")
        for mount in self.container.get("volumeMounts", []):
            path = mount["mountPath"].lstrip("/")
            (self.cluster.image / path).mkdir(parents=True, exist_ok=True)
            mode = "ro" if mount.get("readOnly") else "rw"
            run("mount", "--bind", "-o", mode, self.volumes[mount["name"]], self.root / path)

    def environment(self) -> dict[str, str]:
        variables: dict[str, str] = {}
        if self.spec["enableServiceLinks"]:
            for service in self.cluster.items(f"{self.core}/services"):
                name = service["metadata"]["name"].upper().replace("-", "_")
                address, port = service["spec"]["clusterIP"], service["spec"]["ports"][0]["port"]
                if address != "None":
                    variables[f"{name}_PORT"] = f"tcp://{address}:{port}"
        for source in self.container.get("envFrom", []):
            if "secretRef" in source:
                variables |= read(self.cluster, "secrets", source["secretRef"])
            else:
                variables |= read(self.cluster, "configmaps", source["configMapRef"])
        for variable in self.container.get("env", []):
            if (value := self.value(variable, variables)) is not None:
                variables[variable["name"]] = value
        return variables

    def value(self, variable: Object, earlier: dict[str, str]) -> str | None:
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": field}}}:
                return str(self.metadata[field.removeprefix("metadata.")])
            case {"valueFrom": {"secretKeyRef": reference}}:
                data = read(self.cluster, "secrets", reference)
                return data[reference["key"]] if data else None
        return expand(variable["value"], earlier)

    def inside(self, command: list[str]) -> list[str]:
        """Wraps a command so that it runs in the container."""
        context = self.spec["securityContext"]
        user = f"--userspec={context['runAsUser']}:{context['runAsGroup']}"
        variables = (
            image_defaults(self.is_released())[1] | CHEAP_LOGINS | IO_THREADS | self.variables
        )
        return [
            *("nsenter", f"--net=/run/netns/{self.sandbox}", "env", "-i"),
            *(f"{name}={value}" for name, value in variables.items()),
            shutil.which("chroot") or "chroot",
            *([user] if CAN_SWITCH_USER else []),
            str(self.root),
            *command,
        ]

    def start(self) -> None:
        # The kubelet remembers Secrets and ConfigMaps while the API server is down.
        if self.cluster.is_api_up:
            self.variables = self.environment()
        entrypoint = image_defaults(self.is_released())[0]
        command = self.container.get("command", entrypoint) + self.container["args"]
        command = [expand(word, self.variables) for word in command]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.inside(command), stdout=log, stderr=log)
        self.started_at = time.monotonic()
        self.has_started = False

    def renew_tokens(self) -> None:
        for source in self.spec["volumes"]:
            if "projected" in source:
                project(self.cluster, self.pod, source["projected"], self.volumes[source["name"]])

    def probe(self, kind: str) -> int | None:
        """Returns the probe's HTTP status, or None without a response."""
        probe = self.container[f"{kind}Probe"]
        ports = {it["name"]: it["containerPort"] for it in self.container["ports"]}
        port = ports[probe["httpGet"]["port"]]
        connection = http.client.HTTPConnection(self.address, port, probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status
        except OSError:
            return None
        finally:
            connection.close()

    def sync(self) -> Literal["running", "finished"]:
        """Starts the next container, or this one again, if it has exited. Reports the status."""
        code = self.process.poll()
        if code is not None and self.spec["restartPolicy"] == "Never":
            self.set_status({"phase": "Failed" if code else "Succeeded"})
            return "finished"
        if code == 0 and self.later:
            self.container = self.later.pop(0)
            self.mount()
            self.start()
        elif code is not None and time.monotonic() > self.started_at + 1:
            self.exit_codes.append(code)
            self.start()
        serves = code is None and "startupProbe" in self.container
        self.has_started = serves and (self.has_started or self.probe("startup") == 200)
        self.report(self.has_started and self.probe("readiness") == 200)
        return "running"

    def report(self, is_ready: bool) -> None:
        if is_ready == self.reported_ready:
            return
        # Backdated past minReadySeconds, since there is no DNS cache to wait for.
        since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 3600))
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": since}
        self.set_status({"phase": "Running", "podIP": self.address, "conditions": [condition]})
        self.reported_ready = is_ready

    def set_status(self, status: Object) -> None:
        self.cluster.api("PATCH", f"{self.core}/pods/{self.name}/status", {"status": status})

    def stop(self) -> None:
        """Terminates the container. Skips the preStop delay, but deducts it from the time left."""
        hook = self.container.get("lifecycle")
        delay = hook["preStop"]["sleep"]["seconds"] if hook else 0
        if self.process.poll() is None:
            self.process.terminate()
            code = self.process.wait(self.spec["terminationGracePeriodSeconds"] - delay)
            assert code == 0 or not self.reported_ready, f"{self.name} exited with {code}"
        run("ip", "link", "delete", self.sandbox)
