"""The paths and the settings of a run. Importing the package creates no file and starts no process."""

import os
import secrets
import tempfile
import time
from dataclasses import dataclass
from itertools import count
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("FLOTILLA_CACHE") or USER_CACHE / "flotilla")
BINARY = Path(os.environ.get("FLOTILLA_BIN") or REPOSITORY / "target/debug/flotilla")
# Holds the logs and the data. A caller that sets FLOTILLA_WORK also deletes the directory.
WORK = Path(os.environ.get("FLOTILLA_WORK") or Path(tempfile.gettempdir(), f"flotilla-{secrets.token_hex(6)}"))
TIMEOUT_S = int(os.environ.get("FLOTILLA_TIMEOUT_S", 120))
# Without the developer's own addresses, credentials and contexts.
ENVIRONMENT = {name: value for name, value in os.environ.items()
               if not name.startswith("FLOTILLA_") or name == "FLOTILLA_CACHE"} | {"XDG_CONFIG_HOME": str(WORK)}
STARTED = time.monotonic()


@dataclass
class Settings:
    """`session` chooses these. The timeout applies to each wait, command and request that names no other."""

    timeout_s: float = TIMEOUT_S
    is_verbose: bool = False


current = Settings()
serial_numbers = count(1)


def report(text: str) -> None:
    if current.is_verbose:
        print(f"{time.monotonic() - STARTED:4.0f} s  {text}", flush=True)


def new_path(name: str) -> Path:
    WORK.mkdir(0o700, exist_ok=True)
    return WORK / f"{next(serial_numbers):03}-{name}"


def new_file(name: str, text: str) -> Path:
    path = new_path(name)
    path.touch(0o600)
    path.write_text(text)
    return path
