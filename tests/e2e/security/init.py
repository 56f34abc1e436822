"""Clusters from the files of `flotilla init`.

Usage: tests/testbed/run init.py SCENARIO PORT, where PORT is the first of six free ports.
"""

import base64
import http.client
import json
import os
import shutil
import signal
import socket
import ssl
import struct
import subprocess
import sys
import time
from pathlib import Path

from testbed import BINARY, LISTENERS, WORK, Process, session, until

PORTS = {name: int(sys.argv[2]) + n for n, name in enumerate(LISTENERS)}
HOSTS = {1: "localhost", 2: "127.0.0.2", 3: "127.0.0.3"}
CA = Path("prod/ca.pem")
PASSWORD = Path("prod/admin.password")
nodes: dict[int, Process] = {}


def flotilla(line: str, fails: bool = False) -> str:
    variables = {"FLOTILLA_CONTEXTS": "prod/contexts.toml"}
    done = subprocess.run([BINARY, *line.split()], env=variables, input="", capture_output=True, text=True, timeout=120)
    assert (done.returncode != 0) == fails, f"flotilla {line}: {done.stdout}{done.stderr}"
    return done.stderr if fails else done.stdout


def init(hosts: str) -> str:
    return flotilla(f"init --hosts {hosts} --out prod " + " ".join(f"--{name}-port {n}" for name, n in PORTS.items()))


def start(node: int, *options: str) -> None:
    command = [BINARY, "server", "--parent-pipe", "--config", f"prod/node{node}.toml", *options]
    nodes[node] = Process(f"node{node}", command)


def kill_all() -> None:
    for process in nodes.values():
        process.send(signal.SIGKILL)
    while nodes:
        nodes.popitem()[1].wait()


def connect(host: str, listener: str) -> socket.socket:
    return socket.create_connection((host, PORTS[listener]), timeout=30)


def encrypt(connection: socket.socket, name: str, ca: Path = CA) -> ssl.SSLSocket:
    return ssl.create_default_context(cafile=ca).wrap_socket(connection, server_hostname=name)


def status(host: str, path: str, login: str = "", ca: Path | None = None) -> int | None:
    """The status of a GET request, or None if the connection or the TLS handshake fails."""
    client = http.client.HTTPConnection(host, PORTS["admin"], timeout=30)
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    try:
        if ca:
            client.sock = encrypt(connect(host, "admin"), host, ca)
        client.request("GET", path, headers=headers)
        return client.getresponse().status
    except (OSError, http.client.HTTPException):
        return None
    finally:
        client.close()


def wait_ready() -> None:
    """Also checks that no node serves anonymous clients or guest while it starts."""

    def is_ready(host: str) -> bool:
        assert status(host, "/v1/topics") != 200
        assert status(host, "/v1/topics", ca=CA) != 200
        assert status(host, "/api/whoami", "guest:guest") != 200
        return status(host, "/readyz") == 200

    until("the nodes are ready", lambda: all([is_ready(HOSTS[node]) for node in nodes]), interval_s=0.02)


def amqp_accepts(host: str, user: str, password: str) -> bool:
    with encrypt(connect(host, "amqp"), host) as connection, connection.makefile("rb") as frames:
        connection.sendall(b"AMQP\0\0\x09\x01")
        frames.read(int.from_bytes(frames.read(7)[3:], "big") + 1)
        login = f"\0{user}\0{password}".encode()
        start_ok = struct.pack(">HHI", 10, 11, 0) + b"\5PLAIN" + struct.pack(">I", len(login)) + login + b"\5en_US"
        connection.sendall(struct.pack(">BHI", 1, 0, len(start_ok)) + start_ok + b"\xce")
        tune = struct.pack(">HH", 10, 30)
        return frames.read(11)[7:] == tune


def redis_reply(host: str, command: str) -> bytes:
    with encrypt(connect(host, "redis"), host) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.makefile("rb").readline()


def nats_reply(host: str, login: dict[str, str]) -> bytes:
    plain = connect(host, "nats")
    assert json.loads(plain.makefile("rb").readline()[5:])["tls_required"]
    with encrypt(plain, host) as connection:
        connection.sendall(f"CONNECT {json.dumps(login | {'verbose': False})}\r\nPING\r\n".encode())
        return connection.makefile("rb").readline()


def check_protocols(host: str, password: str) -> None:
    assert status(host, "/v1/users", f"admin:{password}", CA) == 200
    flotilla(f"topic ls -b {host}:{PORTS['kafka']}")
    assert amqp_accepts(host, "admin", password)
    assert not amqp_accepts(host, "guest", "guest")
    assert redis_reply(host, f"AUTH admin {password}") == b"+OK\r\n"
    assert redis_reply(host, "XLEN feed").startswith(b"-NOAUTH")
    assert nats_reply(host, {"user": "admin", "pass": password}) == b"PONG\r\n"
    assert b"Authorization Violation" in nats_reply(host, {})


def change_password_and_ca() -> None:
    shutil.copy(CA, "initial.pem")
    PASSWORD.write_text(flotilla("user passwd admin"))
    flotilla("tls rotate")
    CA.write_text(flotilla("tls ca"))
    flotilla("tls rotate")


def check_revoked(password: str) -> None:
    wait_ready()
    for node in nodes:
        assert status(HOSTS[node], "/v1/users", f"admin:{password}", CA) == 401
        assert status(HOSTS[node], "/livez", ca=Path("initial.pem")) is None


def contents(directory: str) -> dict[str, str]:
    return {path.name: path.read_text() for path in Path(directory).iterdir()}


def files() -> None:
    os.umask(0)
    printed = init("A.example.,10.0.0.2,[fd00::3],d,e,f")
    written = contents("prod")
    for name in written:
        assert Path("prod", name).stat().st_mode & 0o777 == (0o644 if name == CA.name else 0o600), name
    assert Path("prod").stat().st_mode & 0o777 == 0o700
    password = PASSWORD.read_text().strip()
    assert [name for name, text in written.items() if password in text] == [PASSWORD.name]
    assert password not in printed and "token" not in "".join(written.values())

    assert "fit together" in flotilla("check config " + " ".join(f"prod/node{n}.toml" for n in range(1, 7)))
    assert 'advertise.kafka = "a.example:' in written["node1.toml"]
    assert 'listeners.kafka = "[fd00::3]:' in written["node3.toml"]
    assert "initial_credentials" not in written["node6.toml"]

    value = written["node1.toml"].split('"')[-2]
    show = "server --print-config --config prod/node1.toml"
    assert value[:20] not in flotilla(show)
    damaged = flotilla(f"{show} --set cluster.initial_credentials={value[:-4]}", fails=True)
    assert "damaged" in damaged and value[:20] not in damaged
    assert "requires secure" in flotilla(f"{show} --set secure=false --insecure", fails=True)
    Path("other.toml").write_text(written["node2.toml"].replace(value, ""))
    assert "initial_credentials must be the same" in flotilla("check config prod/node1.toml other.toml", fails=True)

    assert "already exists" in flotilla("init --hosts a,b,c --out prod", fails=True)
    assert contents("prod") == written
    Path("linked").mkdir()
    Path("linked/node3.toml").symlink_to("missing")
    assert "already exists" in flotilla("init --hosts a,b,c --out linked", fails=True)
    assert os.listdir("linked") == ["node3.toml"]

    for mistake in [
        "a,A", "a,,b", "a:9092", "https://a", "0.0.0.0", "10.0.0.256", "*.a", 'a"b', "a,localhost",
        "localhost,127.0.0.1", "a --admin-user a:b", "a --nats-port 9092", "a --peer-port 0",
    ]:
        flotilla(f"init --out rejected --hosts {mistake}", fails=True)
        assert not Path("rejected").exists(), mistake


def host_name() -> None:
    init("node1.localhost")
    start(1, "--data=data", *(f"--{name}=127.0.0.1:{port}" for name, port in PORTS.items()))
    wait_ready()
    encrypt(connect("127.0.0.1", "kafka"), "node1.localhost").close()


def restart() -> None:
    init(HOSTS[1])
    password = PASSWORD.read_text().strip()
    start(1)
    wait_ready()
    check_protocols(HOSTS[1], password)
    assert flotilla("acl mode").strip() == "closed"
    flotilla("queue declare jobs")

    change_password_and_ca()
    kill_all()
    start(1)
    check_revoked(password)

    flotilla("user rm admin --token-file prod/node-1/admin.token")
    kill_all()
    start(1)
    check_revoked(password)


def disasters() -> None:
    init(",".join(HOSTS.values()))
    password = PASSWORD.read_text().strip()
    # The nodes crash at several points of the bootstrap.
    for delay in (0, 0.1, 0.2, 0.4, 0.8):
        for node in HOSTS:
            start(node)
        until("the nodes listen", lambda: all(status(host, "/livez") for host in HOSTS.values()), interval_s=0.02)
        time.sleep(delay)
        kill_all()
    for node in HOSTS:
        start(node)
    wait_ready()
    flotilla("cluster health --wait")
    for host in HOSTS.values():
        check_protocols(host, password)

    change_password_and_ca()
    Path("ann.password").write_text(flotilla("user add ann --role admin"))
    as_ann = "--user ann --password-file ann.password"
    flotilla(f"user rm admin {as_ann}")
    flotilla(f"backup copy {as_ann}")

    # Node 1 decides the bootstrap, so it is the most likely node to repeat it.
    kill_all()
    shutil.rmtree("prod/node-1")
    for node in HOSTS:
        start(node)
    check_revoked(password)

    kill_all()
    flotilla("restore copy restored")
    for node in HOSTS:
        start(node, f"--data=restored/node-{node}")
    check_revoked(password)
    flotilla(f"user ls {as_ann}")


if __name__ == "__main__":
    with session(timeout_s=90):
        os.chdir(WORK)
        {"files": files, "host_name": host_name, "restart": restart, "disasters": disasters}[sys.argv[1]]()
