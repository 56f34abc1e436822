"""Single sign-on as docs/single-sign-on.md describes it, with oauth2-proxy, oidc-provider and Chromium."""

import re
import secrets
import subprocess
import textwrap
import tomllib

from issuers import CLIENT_SECRET, HERE, Provider, issuer_settings, openssl
from testbed import (BINARY, ENVIRONMENT, REPOSITORY, Flotilla, Process, free_ports, is_free, new_file, new_path,
                     run_scenarios, scenario, session, until)

# The browser maps this name to 127.0.0.1.
HOST = "flotilla.test"
ACCOUNTS = {
    "ann": {"email": "ann@example.com", "email_verified": True},
    "unverified": {"email": "ann@example.com"},
}


def settings_of_the_manual(provider: Provider) -> tuple[str, ...]:
    page = (REPOSITORY / "docs/single-sign-on.md").read_text()
    settings = tomllib.loads(textwrap.dedent(re.findall(r"```toml\n(.*?)```", page, re.S)[0]))
    issuer = issuer_settings("people", **settings["oauth"]["people"] | {"issuer": provider.url})
    return (*issuer, f"admin.hosts={HOST}", f"admin.logout_url={settings['admin']['logout_url']}")


def start_proxy(port: int, provider: Provider, flotilla: Flotilla) -> None:
    """Runs the shipped example. Only its addresses, its files and the refresh interval are replaced."""
    certificate, key = new_path("proxy.crt"), new_path("proxy.key")
    openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={HOST}", "-keyout", key,
            "-out", certificate)
    Process("oauth2-proxy", [
        "oauth2-proxy", "--config", REPOSITORY / "deploy/config/oauth2-proxy.cfg",
        "--http-address=", f"--https-address=127.0.0.1:{port}", f"--redirect-url=https://{HOST}:{port}/oauth2/callback",
        "--tls-cert-file", certificate, "--tls-key-file", key,
        "--upstream", flotilla.nodes[0]["admin"], "--oidc-issuer-url", provider.url,
        "--client-secret-file", new_file("client.secret", CLIENT_SECRET),
        "--cookie-secret-file", new_file("cookie.secret", secrets.token_hex(16)), "--cookie-refresh=5s",
    ], {"SSL_CERT_FILE": flotilla.ca})
    until("the proxy listens", lambda: not is_free(port))


@scenario
def a_browser_signs_in_through_the_proxy() -> None:
    port = free_ports()
    url = f"https://{HOST}:{port}"
    client = {"client_id": "flotilla-console", "client_secret": CLIENT_SECRET,
              "redirect_uris": [f"{url}/oauth2/callback"], "grant_types": ["authorization_code", "refresh_token"]}
    provider = Provider(lifetime_s=20, clients=(client,), accounts=ACCOUNTS)
    flotilla = Flotilla(secure=True, settings=settings_of_the_manual(provider))
    start_proxy(port, provider, flotilla)

    subprocess.run([REPOSITORY / "tests/e2e/console/run", HERE / "sso.js", url], check=True,
                   env=ENVIRONMENT | flotilla.client_env | {"FLOTILLA_BIN": str(BINARY)})

    log = "".join(path.read_text() for path in flotilla.data.glob("*.log"))
    assert re.search(r"change.*User:ann.*orders", log), "the audit log names the person"
    assert re.search(r"refused.*email_verified", log), "the audit log has the reason"
    assert not re.search(r"eyJ[\w-]+\.eyJ", log), "the log has a token"

    provider.kill()
    assert "orders" in flotilla.cli("topic", "ls")


with session():
    run_scenarios()
