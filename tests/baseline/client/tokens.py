"""Users that are bound to OAuth tokens and NKeys (storage level 6). security.py reads them.
set.rs configures the issuer `corp`, whose public key is in issuer-keys.json."""

import asyncio
import base64
import hashlib
import json

import nats
import nkeys

from cluster import ADMIN, NATS, PATIENCE_SECONDS, eventually, http, now_ms
from security import as_owner, set_mode

ISSUER = "https://issuer.invalid"


def seed(name: str) -> bytes:
    """The private Ed25519 key called `name`."""
    return nkeys.encode_seed(hashlib.sha256(name.encode()).digest(), nkeys.PREFIX_BYTE_USER)


def public_key(name: str) -> str:
    return nkeys.from_seed(seed(name)).public_key.decode()


def encode(part: bytes) -> str:
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


def token(subject: str) -> str:
    claims = {"iss": ISSUER, "aud": "flotilla", "sub": subject, "exp": now_ms() // 1000 + 3600}
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "baseline"}, claims))
    return f"{text}.{encode(nkeys.from_seed(seed(ISSUER)).sign(text.encode()))}"


def check_token(subject: str, user: str) -> None:
    """Each node has its own copy of the issuer's keys."""
    headers = {"authorization": f"Bearer {token(subject)}"}
    for admin in ADMIN:
        found = eventually(lambda: http("GET", "/api/whoami", at=admin, headers=headers))
        assert found["name"] == user, found


async def log_in(key: str) -> None:
    options = {"nkeys_seed_str": seed(key).decode(), "connect_timeout": PATIENCE_SECONDS, "allow_reconnect": False}
    async with await nats.connect(f"nats://{NATS[0]}", **options) as client:
        await client.flush(PATIENCE_SECONDS)


def fill(name: str) -> None:
    service, sensor = f"service-{name}", f"sensor-{name}"
    as_owner("POST", "/v1/users", {"name": service, "role": "viewer", "issuer": "corp", "subject": name})
    as_owner("POST", "/v1/users", {"name": sensor, "nkey": public_key(name)})
    as_owner("POST", "/v1/grants", {"user": sensor, "configure": "", "write": "", "read": ""})
    check_token(name, service)


def go_on(name: str) -> None:
    """Closes the cluster for a moment: the stored bindings log in, and so do the bindings that replace them."""
    service, sensor, replaced = f"service-{name}", f"sensor-{name}", f"new-{name}"
    set_mode("closed")
    check_token(name, service)
    asyncio.run(log_in(name))

    as_owner("POST", f"/v1/users/{service}", {"issuer": "corp", "subject": replaced})
    as_owner("POST", f"/v1/users/{sensor}", {"nkey": public_key(replaced)})
    check_token(replaced, service)
    asyncio.run(log_in(replaced))
    set_mode("watch")
