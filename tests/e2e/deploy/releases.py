"""Helm releases of the chart on Kubernetes' real API server and controllers. The test plays the kubelet, and runs no node."""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import yaml
from common import DEPLOY, TIMEOUT_S
from testbed import REPOSITORY, WORK, run, session, succeeds, until
from testbed.network import isolate

CHART = DEPLOY / "helm/flotilla"
# Release 0.1.0, whose chart does not set `admin.hosts`.
OLD_COMMIT = "dcd32d890372f93495352a582677eff72a732591"
CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "growing"},
    "provisioner": "example.invalid/disks",
    "allowVolumeExpansion": True,
}


def old_chart() -> Path:
    run(DEPLOY / "old-binary", "--fetch", OLD_COMMIT)
    run("git", "archive", f"--output={WORK}/old.tgz", f"{OLD_COMMIT}:deploy/helm", cwd=REPOSITORY)
    return WORK / "old.tgz"


def start(command: str) -> None:
    with open(f"{command.split()[0]}.log", "w") as log:
        subprocess.Popen(command.split(), stdout=log, stderr=log)


def start_kubernetes() -> None:
    isolate()
    os.chdir(WORK)
    os.environ.update(HOME=str(WORK), KUBECONFIG=str(WORK / "kubeconfig"))
    run("openssl", "genrsa", "-out", "key", "2048")
    Path("tokens").write_text("trial,admin,1,system:masters\n")
    run("kubectl", "config", "set-cluster", "trial", "--server=https://127.0.0.1:6443", "--insecure-skip-tls-verify")
    run("kubectl", "config", "set-credentials", "trial", "--token=trial")
    run("kubectl", "config", "set-context", "trial", "--cluster=trial", "--user=trial")
    run("kubectl", "config", "use-context", "trial")

    start("etcd --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379")
    start("""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=127.0.0.1
        --endpoint-reconciler-type=none --cert-dir=certificates --token-auth-file=tokens --service-cluster-ip-range=10.96.0.0/24
        --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=trial""")
    until("the API server answers", lambda: succeeds("kubectl", "get", "namespace", "default"))
    start("""kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
        --controllers=statefulset,serviceaccount,garbagecollector,pvc-protection""")
    run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    run("kubectl", "create", "--filename=-", input=yaml.dump(CLASS))


def listed(kind: str) -> dict[str, dict]:
    return {item["metadata"]["name"]: item for item in json.loads(run("kubectl", "get", kind, "--output=json"))["items"]}


def set_status(name: str, status: dict) -> None:
    # The controller may have deleted the object meanwhile.
    succeeds("kubectl", "patch", name, "--subresource=status", "--type=merge", "--patch", json.dumps({"status": status}))


def settle() -> dict[str, dict]:
    """Marks pods ready until all are of the newest revision, and returns them."""

    def is_settled() -> bool:
        long_ago = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 3600))  # Spares the wait of minReadySeconds.
        ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": long_ago}]}
        for name, pod in listed("pods").items():
            if pod["status"]["phase"] != "Running":
                set_status(f"pod/{name}", ready)
        stateful_set = listed("statefulsets")["f"]
        status = stateful_set["status"]
        counts = {status.get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
        return status.get("observedGeneration") == stateful_set["metadata"]["generation"] and counts == {stateful_set["spec"]["replicas"]}

    until("the pods are updated and ready", is_settled)
    return listed("pods")


def upgrade(*values: str) -> str:
    """Returns the release's notes."""
    return run("helm", "upgrade", "f", CHART, "--reuse-values", *(f"--set={value}" for value in values))


def follow(notes: str, verb: str) -> None:
    """Runs the commands of the notes that have this verb."""
    commands = re.findall(rf"^  (kubectl --namespace default {verb} .*)", notes, re.M)
    assert commands, notes
    run("timeout", "180", "sh", "-ec", "\n".join(commands))


def identities(kind: str) -> dict[str, str]:
    return {name: item["metadata"]["uid"] for name, item in listed(kind).items()}


def arguments(pods: dict[str, dict]) -> str:
    return " ".join(pods["f-0"]["spec"]["containers"][0]["args"])


def upgrade_from_the_old_chart() -> None:
    claims = identities("pvc")
    notes = upgrade()
    pods = settle()
    assert [pod["spec"]["terminationGracePeriodSeconds"] for pod in pods.values()] == [1830] * 3
    assert identities("pvc") == claims and len(claims) == 3
    assert "admin.hosts" not in arguments(pods) and "adminHosts" in notes, "an upgrade closes nothing, and says so"

    assert "WARNING" not in upgrade("adminHosts={flotilla.example}")
    assert ",flotilla.example" in arguments(settle())
    upgrade("adminHosts=null")
    assert "admin.hosts" in arguments(settle()), "the port has opened again"


def grow_the_volumes() -> None:
    pods = identities("pods")
    for name in listed("pvc"):
        set_status(f"pvc/{name}", {"phase": "Bound"})
    notes = upgrade("storage.size=50Gi")
    follow(notes, "patch")
    follow(notes, "delete")
    assert "WARNING" not in upgrade()
    settle()
    assert identities("pods") == pods


def scale_down_and_up() -> None:
    pods = identities("pods")
    notes = upgrade("replicas=4")
    assert "WARNING" not in notes and "flotilla automation status" in notes, notes
    settle()
    assert identities("pods").items() > pods.items(), "scaling out restarts no pod"
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in listed("pvc").values()] == ["50Gi"] * 4
    claims = identities("pvc")
    assert "delete pvc data-f-3" in upgrade("replicas=3")
    settle()
    assert identities("pvc") == claims, "a scale-down deletes no data"

    notes = upgrade("replicas=4")
    settle()
    follow(notes, "delete")
    until("the pod has a new volume", lambda: identities("pvc").get("data-f-3") not in (None, claims["data-f-3"]))


def lifetime() -> None:
    old = old_chart()
    start_kubernetes()
    run("helm", "install", "f", old, "--set=storage.className=growing")
    settle()
    upgrade_from_the_old_chart()
    grow_the_volumes()
    scale_down_and_up()

    # The pods' preStop ends when the Service is gone: containers.py shows that.
    run("helm", "uninstall", "f")
    assert "f" not in listed("services")
    until("the pods are gone", lambda: not listed("pods"))
    assert len(listed("pvc")) == 4

    assert "WARNING" not in run("helm", "install", "f", CHART)
    assert "admin.hosts" in arguments(settle())


if __name__ == "__main__":
    with session(TIMEOUT_S):
        globals()[sys.argv[1]]()
