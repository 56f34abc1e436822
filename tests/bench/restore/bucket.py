"""MinIO with one bucket, and rclone as its client. Neither program inherits the user's environment or configuration.
The bucket is observed in MinIO's data directory, so the results do not depend on what a node reports about itself."""

import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import programs
from testbed import CACHE, Process, get, scope, until

PATIENCE = 600
PORT = 21100
PREFIX = "archive/prod"
REGION = "us-east-1"
KEY_ID = "benchmark"
SECRET_KEY = secrets.token_hex(20)


def tool(name: str) -> str:
    found = shutil.which(name, path=f"{CACHE}/tools/bin:{os.environ['PATH']}")
    if not found:
        raise programs.Missing(f"{name} is not installed; `deploy/bootstrap restore` installs it with micromamba")
    return found


@dataclass(order=True)
class Point:
    time: float
    generation: Path


@dataclass
class Bucket:
    directory: Path

    def generations(self) -> set[Path]:
        return set(self.directory.glob("*/[0-9]*-*"))

    def points(self) -> list[Point]:
        """The complete recovery points, oldest first. An object exists once MinIO has written its xl.meta."""
        objects = (file.parent for file in self.directory.glob("*/*/*.point/xl.meta"))
        return sorted(Point(datetime.strptime(path.name.split("-")[1], "%Y%m%dT%H%M%S.%f%z").timestamp(), path.parent)
                      for path in objects if ".partial" not in path.name)


@contextmanager
def empty_bucket(work: Path) -> Iterator[Bucket]:
    with TemporaryDirectory(dir=work) as home, scope():
        data = Path(home, "data")
        (data / PREFIX).parent.mkdir(parents=True)
        variables = [f"{name}=off" for name in ("MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER")]
        variables += [f"HOME={home}", f"MINIO_ROOT_USER={KEY_ID}", f"MINIO_ROOT_PASSWORD={SECRET_KEY}"]
        server = [tool("minio"), "server", "--quiet", f"--address=127.0.0.1:{PORT}", data]
        Process("minio", ["env", "--ignore-environment", *variables, *server])
        until("MinIO is ready", lambda: get(f"http://127.0.0.1:{PORT}/minio/health/cluster") is not None)
        yield Bucket(data / PREFIX)


def archive_settings(work: Path, endpoint: str) -> dict[str, str]:
    """Writes the credentials and a new encryption key, and returns the `archive.*` settings other than `to`."""
    (work / "credentials").write_text(f"[default]\naws_access_key_id={KEY_ID}\naws_secret_access_key={SECRET_KEY}\n")
    (work / "key").write_text(secrets.token_hex(32))
    return {"endpoint": endpoint, "region": REGION, "credentials_file": f"{work}/credentials",
            "key_file": f"{work}/key"}


def rclone_seconds(work: Path, endpoint: str, source: str | Path, target: str | Path) -> float:
    """Copies with rclone's default concurrency and retries. A path in S3 starts with `:s3:`."""
    os.sync()
    began = time.monotonic()
    subprocess.run([tool("rclone"), "copy", source, target, "--s3-provider=Minio", f"--s3-endpoint={endpoint}",
                    f"--s3-access-key-id={KEY_ID}", f"--s3-secret-access-key={SECRET_KEY}"],
                   env={"HOME": str(work)}, check=True, timeout=PATIENCE)
    # `archive fetch` syncs its files before it exits, and rclone does not.
    if isinstance(target, Path):
        os.sync()
    return time.monotonic() - began
