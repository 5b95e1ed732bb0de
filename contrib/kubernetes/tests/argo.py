"""A stand-in for Argo CD, which cannot tell an installation from an upgrade."""

import re

from cluster import Cluster
from operating import ROLLOUT


def sync(cluster: Cluster, rendered: str, *commands: str) -> None:
    """Applies the output of `helm template`. The commands create further objects."""
    documents = rendered.split("\n---\n")
    run_hooks(cluster, documents, "pre")
    for command in commands:
        cluster.execute(command)
    objects = "\n---\n".join(it for it in documents if "helm.sh/hook:" not in it)
    cluster.execute("kubectl apply --filename=-", objects)
    cluster.execute(ROLLOUT)
    run_hooks(cluster, documents, "post")


def run_hooks(cluster: Cluster, documents: list[str], phase: str) -> None:
    hooks = [it for it in documents if re.search(f"helm.sh/hook: .*{phase}-(install|upgrade)", it)]
    for hook in sorted(hooks, key=weight):
        cluster.execute("kubectl delete --ignore-not-found --filename=-", hook)
        name = cluster.execute("kubectl create --output=name --filename=-", hook).strip()
        if name.startswith("job"):
            end = "--for=jsonpath='{.status.conditions[0].status}'=True --timeout=3m"
            outcome = "--output=jsonpath='{.status.conditions[0].type}'"
            assert "Fail" not in cluster.execute(f"kubectl wait {end} {outcome} {name}"), name
    temporary = [it for it in hooks if "hook-succeeded" in it]
    cluster.execute("kubectl delete --filename=-", "\n---\n".join(temporary))


def weight(hook: str) -> int:
    found = re.search(r'helm.sh/hook-weight: "(.*)"', hook)
    return int(found[1]) if found else 0
