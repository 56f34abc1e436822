"""A real kube-apiserver issues service account tokens to a node that has the settings of the Helm chart.

No kubelet runs, so this script requests the tokens and fills the projected volume as a kubelet does.
"""

import json
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml
from issuers import Key
from logins import ACCEPTED, REFUSED, audited_refusals, bind, expect
from testbed import REPOSITORY, Flotilla, Process, free_ports, new_file, new_path, report, request, session, until

NAMESPACE = "/api/v1/namespaces/default"


class Kubernetes:
    def __init__(self) -> None:
        etcd, peer = (f"http://127.0.0.1:{free_ports()}" for _ in range(2))
        Process("etcd", ["etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
                         f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
                         f"--initial-cluster=default={peer}"])
        port = free_ports()
        key = Key().path
        self.url = f"https://127.0.0.1:{port}"
        self.ca = new_path("certificates") / "apiserver.crt"
        Process("kube-apiserver", [
            "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            f"--secure-port={port}", f"--cert-dir={self.ca.parent}", "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24", "--authorization-mode=RBAC",
            f"--token-auth-file={new_file('tokens', 'trial,admin,1,system:masters')}",
            f"--service-account-issuer={self.url}", f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}"])
        until("the API server is ready", self.is_ready)

    def request(self, path: str, body: object = None) -> str:
        return request(self.url + path, body, token="trial", ca=self.ca, timeout_s=30)

    def is_ready(self) -> bool:
        with suppress(OSError):
            return bool(self.request("/readyz") and self.request(NAMESPACE))
        return False

    def create(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        return json.loads(self.request(f"{path}?fieldValidation=Strict", body))

    def project(self, pod: dict[str, Any], prefix: str) -> Path:
        """A directory with the token and the CA of the pod's volume whose name starts with `prefix`."""
        directory = new_path("volume")
        directory.mkdir()
        [volume] = (volume for volume in pod["spec"]["volumes"] if volume["name"].startswith(prefix))
        for source in volume["projected"]["sources"]:
            match source:
                case {"serviceAccountToken": projection}:
                    (directory / projection["path"]).write_text(self.token(pod, projection))
                case {"configMap": {"name": "kube-root-ca.crt"}}:
                    (directory / "ca.crt").write_text(self.ca.read_text())
        return directory

    def token(self, pod: dict[str, Any], projection: dict[str, Any]) -> str:
        spec = {"audiences": projection.get("audience", "").split(),
                "expirationSeconds": projection["expirationSeconds"],
                "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod["metadata"]["name"]}}
        account = pod["spec"]["serviceAccountName"]
        return self.create(f"{NAMESPACE}/serviceaccounts/{account}/token", {"spec": spec})["status"]["token"]


def node_of_chart(kubernetes: Kubernetes) -> tuple[Flotilla, str]:
    """Returns the node and the token with which it fetches the keys."""
    values = f"serviceAccountTokens.issuer={kubernetes.url},serviceAccountTokens.apiServer={kubernetes.url}"
    rendered = subprocess.check_output(["helm", "template", "flotilla", REPOSITORY / "deploy/helm/flotilla",
                                        "--show-only=templates/statefulset.yaml", "--set", values])
    spec = yaml.safe_load(rendered)["spec"]["template"]["spec"]
    spec["volumes"].append({"name": "data", "emptyDir": {}})
    pod = kubernetes.create(f"{NAMESPACE}/pods", {"metadata": {"name": "flotilla-0"}, "spec": spec})

    volume = kubernetes.project(pod, "kubernetes")
    [container] = spec["containers"]
    [mount] = (mount["mountPath"] for mount in container["volumeMounts"] if mount["name"] == "kubernetes")
    settings = tuple(word.removeprefix("--set=").replace(mount, str(volume))
                     for word in container["args"] if word.startswith("--set=oauth."))
    assert f"oauth.k8s.keys={kubernetes.url}/openid/v1/jwks" in settings, settings
    return Flotilla(secure=True, settings=settings), (volume / "token").read_text()


def pod_of_guide() -> dict[str, Any]:
    return yaml.safe_load((REPOSITORY / "docs/oauth.md").read_text().split("```yaml\n")[1].split("```")[0])


with session():
    kubernetes = Kubernetes()
    for name in ("default", "billing"):
        kubernetes.create(f"{NAMESPACE}/serviceaccounts", {"metadata": {"name": name}})
    flotilla, own_token = node_of_chart(kubernetes)
    bind(flotilla, "billing", "k8s", "system:serviceaccount:default:billing")
    pod = kubernetes.create(f"{NAMESPACE}/pods", pod_of_guide())

    projected = (kubernetes.project(pod, "flotilla") / "token").read_text()
    expect(ACCEPTED, flotilla, projected)
    report("ok a projected token is accepted")

    default = (kubernetes.project(pod, "kube-api-access") / "token").read_text()
    expect(REFUSED, flotilla, default)
    until("the audit log has the reason", lambda: any("audience" in line for line in audited_refusals(flotilla)))
    expect(REFUSED, flotilla, kubernetes.token(pod, {"audience": "flotilla", "expirationSeconds": 2 * 86_400}))
    report("ok the default token and a token for two days are refused")

    for token in (projected, default, own_token):
        flotilla.assert_not_stored_or_printed(token.rpartition(".")[2])
