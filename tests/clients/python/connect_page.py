"""Runs the examples of the console's Connect page against a node that requires TLS and authentication.

connect_page.py LANGUAGE..., with FLOTILLA_ADMIN (host:port), FLOTILLA_CA, FLOTILLA_USER and FLOTILLA_PASSWORD.
NODE_PATH and CLASSPATH give the client libraries.
"""
import html
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from testbed import request, until

USER, PASSWORD, CA = (os.environ[f"FLOTILLA_{name}"] for name in ("USER", "PASSWORD", "CA"))
# What the examples for Kafka, AMQP, Redis and NATS write to.
TOPICS = ["hello", "tasks", "visits", "events"]
# The command, and the examples whose client library the tests install.
LANGUAGES = {
    "Python": ([sys.executable, "hello.py"], TOPICS),
    "JavaScript": (["node", "hello.mjs"], TOPICS),
    "Go": (["go", "run", "hello.go"], TOPICS),
    "Java": (["java", "Hello.java"], ["hello", "tasks"]),
    "Shell": (["sh", "-e", "hello.sh"], ["hello", "visits"]),
}


def get(path: str) -> str:
    url = f"https://{os.environ['FLOTILLA_ADMIN']}{path}"
    return request(url, login=f"{USER}:{PASSWORD}", ca=CA, timeout_s=60)


def examples(language: str) -> list[str]:
    page = get(f"/console/connect?language={language}")
    assert "guest" not in page
    return [html.unescape(code) for code in re.findall(r"(?s)<pre><code>(.*?)</code>", page)]


def records(topic: str) -> int:
    if all(known["name"] != topic for known in json.loads(get("/v1/topics"))):
        return 0
    return len(json.loads(get(f"/v1/topics/{topic}/records"))["records"])


def check(language: str, directory: Path) -> None:
    command, runnable = LANGUAGES[language]
    shutil.copy(CA, directory / "ca.pem")
    (directory / "node_modules").symlink_to(os.environ["NODE_PATH"])
    for name in ("go.mod", "go.sum"):
        shutil.copy(Path(__file__).parent.parent / "go" / name, directory)

    for topic, code in zip(TOPICS, examples(language), strict=True):
        if topic not in runnable:
            continue
        before = records(topic)
        (directory / command[-1]).write_text(code.replace("NAME", USER).replace("PASSWORD", PASSWORD))
        for setup in re.findall(r"// (keytool .*)", code):
            subprocess.run(setup.split(), cwd=directory, check=True)
        subprocess.run(command, cwd=directory, check=True, timeout=300)
        # Not every example waits for an acknowledgement.
        until(f"{language} writes to {topic}", lambda: records(topic) != before, timeout_s=60, interval_s=0.1)
        print(f"ok {language} {topic}", flush=True)


if __name__ == "__main__":
    for language in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as directory:
            check(language, Path(directory))
