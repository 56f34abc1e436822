"""HTTP requests to the admin port and to other servers of a test. They ignore the proxy of the environment."""

import base64
import functools
import json
import ssl
from pathlib import Path
from typing import Any
from urllib.request import HTTPSHandler, OpenerDirector, ProxyHandler, Request, build_opener

from .environment import current


@functools.cache
def opener(ca: str | Path | None) -> OpenerDirector:
    return build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile=ca) if ca else None))


def request(url: str, body: object = None, *, method: str | None = None, login: str = "", token: str = "",
            ca: str | Path | None = None, timeout_s: float | None = None) -> str:
    """A GET, or a POST of `body` as JSON. `login` is USER:PASSWORD. Raises `HTTPError` for the status of an error."""
    headers = {"Content-Type": "application/json"}
    if login:
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    if token:
        headers["Authorization"] = f"Bearer {token}"

    message = Request(url, None if body is None else json.dumps(body).encode(), headers, method=method)
    with opener(ca).open(message, timeout=timeout_s or current.timeout_s) as response:
        return response.read().decode()


def request_json(url: str, body: object = None, **options: Any) -> Any:
    """Like `request`. An empty response is None."""
    return json.loads(request(url, body, **options) or "null")


def get(url: str, timeout_s: float = 30) -> str | None:
    """None while the server is away or reports an error."""
    try:
        return request(url, timeout_s=timeout_s)
    except OSError:
        return None
