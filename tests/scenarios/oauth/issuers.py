"""Token issuers on loopback. `Provider` is npm's oidc-provider. `MockIssuer` signs any claims, and needs only openssl.

    issuer = Provider(services=("billing",))
    flotilla = Flotilla(secure=True, settings=issuer.settings("corp"))
    flotilla.cli("user", "add", "billing", "--issuer", "corp", "--subject", "billing")
    token = issuer.token("billing")
"""

import base64
import json
import subprocess
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Event, Thread
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from testbed import Process, free_ports, new_file, new_path, run

HERE = Path(__file__).resolve().parent
AUDIENCE = "flotilla"
CLIENT_SECRET = "secret-of-a-test-client"


def encode(part: bytes | dict[str, Any]) -> str:
    """One part of a JWT. Fields whose value is None are left out."""
    if isinstance(part, dict):
        part = json.dumps({name: value for name, value in part.items() if value is not None}).encode()
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


def claims_of(token: str) -> dict[str, Any]:
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))


def openssl(*words: Any) -> bytes:
    return subprocess.run(["openssl", *map(str, words)], capture_output=True, check=True).stdout


def issuer_settings(name: str, **values: Any) -> tuple[str, ...]:
    """The section [oauth.NAME], as arguments of --set."""
    return tuple(f"oauth.{name}.{key}={','.join(value) if isinstance(value, list) else value}"
                 for key, value in ({"audience": AUDIENCE} | values).items())


class Key:
    """A new key pair for RS256, PS256, ES256 or EdDSA. `jwk` is its public key."""

    def __init__(self, algorithm: str = "RS256") -> None:
        self.algorithm = algorithm
        self.path = new_path("key.pem")
        self.kid = self.path.stem
        kind = {"ES256": "EC -pkeyopt ec_paramgen_curve:P-256", "EdDSA": "ED25519"}.get(algorithm, "RSA")
        openssl("genpkey", "-out", self.path, "-algorithm", *kind.split())

        # The numbers have fixed lengths, and are at the end of the DER encoding.
        der = openssl("pkey", "-in", self.path, "-pubout", "-outform", "DER")
        self.jwk = {"kid": self.kid} | {
            "ES256": {"kty": "EC", "crv": "P-256", "x": encode(der[-64:-32]), "y": encode(der[-32:])},
            "EdDSA": {"kty": "OKP", "crv": "Ed25519", "x": encode(der[-32:])},
        }.get(algorithm, {"kty": "RSA", "n": encode(der[-261:-5]), "e": encode(der[-3:])})

    def sign(self, claims: bytes | dict[str, Any], **header: Any) -> str:
        text = f"{encode({'alg': self.algorithm, 'kid': self.kid} | header)}.{encode(claims)}"
        options = [] if self.algorithm == "EdDSA" else ["-digest", "sha256"]
        if self.algorithm == "PS256":
            options += ["-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", "rsa_pss_saltlen:digest"]
        signature = openssl("pkeyutl", "-sign", "-rawin", "-inkey", self.path, "-in", new_file("jwt", text), *options)
        if self.algorithm == "ES256":
            # OpenSSL writes a DER sequence of two integers. A JWT has 32 bytes for each.
            middle = 4 + signature[3]
            signature = b"".join(half[-32:].rjust(32, b"\0") for half in (signature[4:middle], signature[middle + 2:]))
        return f"{text}.{encode(signature)}"


class MockIssuer:
    """Serves discovery and `keys`. A test can override a path in `responses`, or clear `responsive` to stall it."""

    def __init__(self, *keys: Key) -> None:
        self.keys = list(keys) or [Key("ES256")]
        self.responses: dict[str, tuple[int, dict[str, str], bytes]] = {}
        self.requests: list[BaseHTTPRequestHandler] = []
        self.responsive = Event()
        self.responsive.set()
        self.port = free_ports()
        self.url = f"http://127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        methods = {"do_GET": lambda request: self.respond(request), "log_message": lambda *_: None}
        self.server = ThreadingHTTPServer(("127.0.0.1", self.port), type("Handler", (BaseHTTPRequestHandler,), methods))
        self.server.handle_error = lambda *_: None  # A node disconnects from a slow or oversized response.
        Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self) -> None:
        self.server.shutdown()
        self.server.server_close()

    def key_set(self) -> bytes:
        return json.dumps({"keys": [key.jwk for key in self.keys]}).encode()

    def respond(self, request: BaseHTTPRequestHandler) -> None:
        self.requests.append(request)
        self.responsive.wait()
        discovery = json.dumps({"issuer": self.url, "jwks_uri": f"{self.url}/jwks"}).encode()
        defaults = {"/.well-known/openid-configuration": (200, {}, discovery), "/jwks": (200, {}, self.key_set())}
        status, headers, body = (defaults | self.responses).get(request.path, (404, {}, b""))
        request.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            request.send_header(name, value)
        request.end_headers()
        request.wfile.write(body)

    def settings(self, name: str, **values: Any) -> tuple[str, ...]:
        return issuer_settings(name, issuer=self.url, **values)

    def claims(self, subject: str, **changes: Any) -> dict[str, Any]:
        return {"iss": self.url, "aud": AUDIENCE, "sub": subject, "exp": int(time.time()) + 3600} | changes

    def token(self, subject: str, **changes: Any) -> str:
        return self.keys[0].sign(self.claims(subject, **changes))


class Provider(Process):
    """oidc-provider. Each of `services` gets access tokens with CLIENT_SECRET, and is their subject.

    `clients` has the metadata of further clients. `accounts` maps the names that can sign in to their claims.
    """

    def __init__(self, services: tuple[str, ...] = (), lifetime_s: int = 20, clients: tuple[dict[str, Any], ...] = (),
                 accounts: dict[str, dict[str, Any]] | None = None) -> None:
        self.url = f"http://127.0.0.1:{free_ports()}"
        self.token_url = f"{self.url}/token"
        self.keys = [Key()]
        clients += tuple({"client_id": name, "client_secret": CLIENT_SECRET, "grant_types": ["client_credentials"],
                          "response_types": []} for name in services)
        self.options = {"url": self.url, "audience": AUDIENCE, "lifetime": lifetime_s, "clients": clients,
                        "accounts": accounts or {}}
        self.options_file = new_path("provider.json")
        packages = run(HERE / "run", "--prepare")
        super().__init__("provider", ["node", HERE / "provider.js", self.options_file], {"NODE_PATH": packages})

    def start(self) -> None:
        keys = [{"kid": key.kid, "path": str(key.path)} for key in self.keys]
        self.options_file.write_text(json.dumps(self.options | {"keys": keys}))
        super().start()
        self.await_output("listening")

    def rotate_keys(self) -> None:
        """Signs with a new key, and still publishes the previous one."""
        self.keys = [Key(), self.keys[0]]
        self.kill_and_restart()

    def settings(self, name: str, **values: Any) -> tuple[str, ...]:
        return issuer_settings(name, issuer=self.url, **values)

    def token(self, service: str) -> str:
        login = base64.b64encode(f"{service}:{CLIENT_SECRET}".encode()).decode()
        request = Request(self.token_url, b"grant_type=client_credentials", {"Authorization": f"Basic {login}"})
        with build_opener(ProxyHandler({})).open(request, timeout=10) as response:
            return json.load(response)["access_token"]
