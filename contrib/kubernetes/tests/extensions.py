"""Minimal definitions of cert-manager's and Prometheus's kinds, and a stand-in for cert-manager."""

import json
from pathlib import Path

from cluster import Cluster
from common import CORE, NAMESPACE, Object, run

CERT_MANAGER = f"/apis/cert-manager.io/v1/namespaces/{NAMESPACE}"
STRING, BOOLEAN = {"type": "string"}, {"type": "boolean"}
LABELS = {"type": "object", "additionalProperties": STRING}
PURPOSES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def fields(*required: str, **properties: Object) -> Object:
    return {"type": "object", "required": list(required), "properties": properties}


def array(items: Object) -> Object:
    return {"type": "array", "items": items}


def one_of(*values: str) -> Object:
    return {"type": "string", "enum": list(values)}


RELABELING = fields(
    action=one_of("replace"), sourceLabels=array(STRING), targetLabel=STRING, replacement=STRING
)
RULE = fields("expr", alert=STRING, expr=STRING, labels=LABELS, annotations=LABELS)
RULE["properties"]["for"] = STRING
# The fields of each kind's `spec` that the chart may use. The API server rejects any other.
KINDS = {
    ("cert-manager.io", "Issuer"): fields(
        selfSigned=fields(), ca=fields("secretName", secretName=STRING)
    ),
    ("cert-manager.io", "Certificate"): fields(
        "secretName",
        "issuerRef",
        secretName=STRING,
        issuerRef=fields("name", name=STRING, kind=STRING, group=STRING),
        isCA=BOOLEAN,
        commonName={**STRING, "maxLength": 64},
        dnsNames=array(STRING),
        duration=STRING,
        usages=array(one_of("digital signature", *PURPOSES)),
        privateKey=fields(algorithm=one_of("ECDSA"), rotationPolicy=one_of("Never", "Always")),
    ),
    ("monitoring.coreos.com", "PodMonitor"): fields(
        "selector",
        selector=fields(matchLabels=LABELS),
        podMetricsEndpoints=array(
            fields(port=STRING, interval=STRING, relabelings=array(RELABELING))
        ),
    ),
    ("monitoring.coreos.com", "PrometheusRule"): fields(
        groups=array(fields("name", name=STRING, rules=array(RULE)))
    ),
}


def define_kinds() -> None:
    for (group, kind), spec in KINDS.items():
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": fields("spec", spec=spec)}
        definition = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        }
        run("kubectl", "create", "-f", "-", stdin=json.dumps(definition))
    run("kubectl", "wait", "--for=condition=Established", "crd", "--all", "--timeout=100s")


def issue_certificates(cluster: Cluster) -> None:
    """Creates the Secret of each Certificate whose issuer is ready."""
    for certificate in cluster.items(f"{CERT_MANAGER}/certificates"):
        spec = certificate["spec"]
        directory = cluster.scratch / spec["secretName"]
        if directory.exists():
            continue
        issuer = cluster.find(f"{CERT_MANAGER}/issuers/{spec['issuerRef']['name']}")
        if not issuer:
            continue
        signer = issuer["spec"].get("ca")
        authority = cluster.scratch / signer["secretName"] if signer else None
        if authority is None or authority.exists():
            secret = {"metadata": {"name": spec["secretName"]}}
            files = issue(spec, directory, authority)
            cluster.api("POST", f"{CORE}/secrets", {**secret, "stringData": files})


def issue(spec: Object, directory: Path, authority: Path | None) -> dict[str, str]:
    directory.mkdir()
    certificate, key = directory / "tls.crt", directory / "tls.key"
    extensions = ["basicConstraints=CA:TRUE"]
    if not spec.get("isCA"):
        extensions = [
            "subjectAltName=" + ",".join(f"DNS:{name}" for name in spec["dnsNames"]),
            "extendedKeyUsage=" + ",".join(PURPOSES[it] for it in spec["usages"] if it in PURPOSES),
        ]
    signer = [f"-CA={authority}/tls.crt", f"-CAkey={authority}/tls.key"] if authority else []
    run(
        *("openssl", "req", "-x509", "-config", "/dev/null", "-subj", f"/CN={spec['commonName']}"),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"),
        *(f"-keyout={key}", f"-out={certificate}"),
        *signer,
        *(word for extension in extensions for word in ("-addext", extension)),
    )
    files = {"tls.crt": certificate, "tls.key": key, "ca.crt": (authority or directory) / "tls.crt"}
    return {name: path.read_text() for name, path in files.items()}
