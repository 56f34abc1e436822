"""Builds the image with buildah, and runs it alone, as the compose file says, and as a StatefulSet would. Needs no container engine."""

import itertools
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from common import BINARY, BRIDGE, DEPLOY, WORK, add_host, get, isolate, load, run, succeeds, until
from manifests import NODES, SET, Pod

RESOLVER = WORK / "resolv.conf"
# How long a pod's name leads nowhere, or to its old address.
DNS_LAG_S = 10


class Container:
    """The image as a read-only root, with a volume that outlives its processes."""

    def __init__(self, variables: dict[str, str]) -> None:
        self.name = run("buildah", "from", "--pull-never", "localhost/flotilla")
        self.config = json.loads(run("buildah", "inspect", self.name))["Docker"]["config"]
        self.default_command = self.config["Entrypoint"] + self.config["Cmd"]
        root = Path(run("buildah", "mount", self.name))
        [volume] = (f"{root}{path}" for path in self.config["Volumes"])
        Path(volume, "lost+found").mkdir(0o700)
        (root / "etc/resolv.conf").write_text(RESOLVER.read_text())
        run("mount", "--bind", root, root)
        run("mount", "--bind", volume, volume)
        for folder in ("/proc", "/dev"):
            run("mount", "--mkdir", "--bind", folder, f"{root}{folder}")
        run("mount", "-o", "remount,bind,ro", root)
        env = self.config["Env"] + [f"{name}={value}" for name, value in variables.items()]
        self.enter = ["chroot", f"--userspec={self.config['User']}", root, "/bin/env", "-i", "RUST_LOG=error", *env]

    def is_healthy(self) -> bool:
        return succeeds(*self.enter, "sh", "-c", self.config["Healthcheck"]["Test"][1])


def build() -> None:
    RESOLVER.write_text(f"nameserver {BRIDGE}\n")
    storage = WORK / "storage.conf"
    storage.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{WORK}/images"\nrunroot = "{WORK}/run"\n')
    os.environ.update(CONTAINERS_STORAGE_CONF=str(storage), BUILDER="buildah")
    resolver = Path("/etc/resolv.conf").resolve()
    isolate()
    if not resolver.exists():  # systemd-resolved keeps the file in /run.
        run("install", "-D", RESOLVER, resolver)
    run("mount", "--bind", RESOLVER, resolver)
    run(DEPLOY / "image", BINARY)
    print(run("buildah", "images"))


def alone() -> None:
    build()
    probe = Container({})
    name = run("buildah", "from", "--pull-never", "localhost/flotilla")
    inside = ["buildah", "run", "--isolation", "chroot", "--env", "FLOTILLA__INSECURE=true", name, "--"]
    assert run(*inside, "id", "-u") == str(Pod(0).spec["securityContext"]["runAsUser"]) != "0"
    assert not succeeds(*probe.enter, *probe.default_command, timeout=60), "open ports need consent"
    assert not probe.is_healthy()
    subprocess.Popen(inside + probe.default_command, stdin=subprocess.DEVNULL)
    until(probe.is_healthy, "the health check passes")
    run("kcat", "-b", BRIDGE, "-P", "-t", "hello", input="hi\n")
    assert run("kcat", "-b", BRIDGE, "-C", "-t", "hello", "-e", "-q") == "hi"


def compose() -> None:
    build()
    nodes = [Container(service["environment"]) for service in NODES]
    processes = [subprocess.Popen(node.enter + node.default_command) for node in nodes]
    until(lambda: all(node.is_healthy() for node in nodes), "the health checks pass")
    run(*nodes[1].enter, "flotilla", "cluster", "health", "--wait")
    # A published port arrives from outside loopback.
    with load([BRIDGE]):
        processes[2].terminate()
        assert processes[2].wait(30) == 0
        until(lambda: [node.is_healthy() for node in nodes] == [True, True, False], "only the stopped node is unhealthy")


class RunningPod(Pod):
    """Does what the kubelet does with the pod's specification. Every start gets a new address."""

    numbers = itertools.count(1)

    def __init__(self, ordinal: int) -> None:
        super().__init__(ordinal)
        self.files = Container(self.env)

    def start(self) -> None:
        self.address = add_host(next(self.numbers))
        self.enter = ["nsenter", f"--net=/run/netns/{self.address}", *self.files.enter]
        self.process = subprocess.Popen(self.enter + self.command)
        self.await_probe("startupProbe")

    def await_probe(self, name: str) -> None:
        probe = self.container[name]
        url = f"http://{self.address}:{self.ports[probe['httpGet']['port']]}{probe['httpGet']['path']}"
        until(lambda: get(url, probe["timeoutSeconds"]), f"{name} passes", probe["periodSeconds"])

    def delete(self) -> None:
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        run(*self.enter, *self.pre_stop)
        self.process.terminate()
        assert self.process.wait(deadline - time.monotonic()) == 0
        run("ip", "netns", "delete", self.address)


def rolling() -> None:
    build()
    pods = [RunningPod(ordinal) for ordinal in range(SET["replicas"])]
    hosts = WORK / "hosts"
    hosts.touch()
    dns = subprocess.Popen(["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--local=/local/", f"--addn-hosts={hosts}"])

    def start(new: list[RunningPod]) -> None:
        for pod in new:
            pod.start()
        time.sleep(DNS_LAG_S)
        hosts.write_text("".join(f"{pod.address} {pod.host}\n" for pod in pods))
        dns.send_signal(signal.SIGHUP)
        for pod in new:
            pod.await_probe("readinessProbe")
            pod.await_probe("livenessProbe")

    start(pods)
    with load([pod.host for pod in pods]):
        for pod in reversed(pods):
            pod.delete()
            start([pod])
            time.sleep(SET["minReadySeconds"])
    nodes = json.loads(run(*pods[0].enter, "flotilla", "node", "ls", "-o", "json"))
    assert [node["duty"] for node in nodes if node["alive"]] == ["serving"] * 3, nodes

    pods[2].delete()
    until(lambda: not succeeds(*pods[0].enter, "flotilla", "cluster", "can-stop", "1"), "the missing node is noticed")
    hook = subprocess.Popen(pods[0].enter + pods[0].pre_stop, stdout=subprocess.DEVNULL)
    time.sleep(3)
    assert hook.poll() is None, "preStop lets a second node go"
    start([pods[2]])
    assert hook.wait() == 0


if __name__ == "__main__":
    globals()[sys.argv[1]]()
