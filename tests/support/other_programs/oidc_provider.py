"""A real OpenID provider, the certified `oidc-provider` from npm, and a user who signs in without a browser.

Mark a test with `peer("oidc-provider")`. To run the provider on a booted host, give the host Node and the
folder of `program()`, and start the program with a file that holds `Provider.settings()`.
"""

import json
import re
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from html import unescape
from pathlib import Path
from urllib import request
from urllib.error import HTTPError
from urllib.parse import urlencode, urljoin

from tests.support.identity.pki import self_signed_pem
from tests.support.plugins import external_programs
from tests.support.processes import Child, free_port

CLIENT_ID, CLIENT_SECRET, PASSWORD = "weft", "secret-of-the-client", "correct horse"
FORGED = {
    "wrong-issuer": {"iss": "https://other.example"},
    "wrong-audience": {"aud": "another-client"},
    "wrong-nonce": {"nonce": "of-another-sign-in"},
}
"""User -> the claims that the provider replaces in that user's ID token, which it then signs again."""
GROUPS = {"ada": ["platform", "staff"], "bob": ["sales"], **{it: ["platform"] for it in FORGED}}
_PAGES_MAX = 12  # the device flow takes six


def program() -> Path:
    return Path(external_programs.require("oidc-provider")).resolve()


@dataclass(frozen=True)
class Provider:
    issuer: str
    listen: tuple[str, int]
    cert_file: Path
    key_file: Path
    ca_file: Path
    redirect_uris: Sequence[str]

    def settings(self) -> str:
        users = {
            it: {"name": it.title(), "preferred_username": it, "email": f"{it}@example.com", "groups": groups}
            for it, groups in GROUPS.items()
        }
        client = {"client_id": CLIENT_ID, "client_secret": CLIENT_SECRET, "redirect_uris": self.redirect_uris}
        files = {"cert_file": str(self.cert_file), "key_file": str(self.key_file)}
        address = {"issuer": self.issuer, "host": self.listen[0], "port": self.listen[1]}
        accounts = {"users": users, "password": PASSWORD, "forged": FORGED}
        return json.dumps({"client": client, **files, **address, **accounts})

    def method_config(self) -> dict:
        """The `Config` of an auth method. Binding rules see `value.user` and `list.groups`."""
        return {
            "OIDCDiscoveryURL": self.issuer,
            "OIDCDiscoveryCACert": self.ca_file.read_text(),
            "OIDCClientID": CLIENT_ID,
            "OIDCClientSecret": CLIENT_SECRET,
            "OIDCScopes": ["profile", "groups"],
            "AllowedRedirectURIs": list(self.redirect_uris),
            "ClaimMappings": {"preferred_username": "user"},
            "ListClaimMappings": {"groups": "groups"},
        }

    @contextmanager
    def running(self, folder: Path, prefix: Sequence[str] = ()) -> Iterator[Provider]:
        """`prefix` goes before the command, for example to enter a network namespace."""
        (settings := folder / "oidc-provider.json").write_text(self.settings())
        with Child(
            [*prefix, program(), settings], graceful=False, stdout=subprocess.PIPE, text=True
        ) as process:
            assert "listening\n" in process.stdout, "the provider did not start"
            yield self

    def sign_in(self, url: str, user: str | None = "ada") -> str:
        """Submits the provider's forms from `url` on, in either flow. Without `user`, it cancels.

        Returns the address outside the provider to which it redirects, unvisited, or else its last page.
        """
        opener = request.build_opener(
            request.ProxyHandler({}),
            request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file)),
            request.HTTPCookieProcessor(),
            _NoRedirects(),
        )
        typed, body = {"user": user, "password": PASSWORD} if user else {"cancel": "yes"}, None
        for _ in range(_PAGES_MAX):
            try:
                response = opener.open(url, body, timeout=60)
            except HTTPError as error:
                response = error
            with response:
                page, target = response.read().decode(), response.headers["Location"]
            if target:
                url, body = urljoin(url, target), None
                if not url.startswith(self.issuer):
                    return url
            elif "<form" not in page or "Enter the code" in page:
                return page
            else:
                action = re.search(r'action="(.*?)"', page)
                hidden = dict(re.findall(r'type="hidden" name="(.*?)" value="(.*?)"', page))
                url, body = unescape(action[1]) if action else url, urlencode(hidden or typed).encode()
        raise AssertionError(f"the provider's forms do not end: {page}")


def on_loopback(folder: Path, redirect_uris: Sequence[str]) -> Provider:
    """A provider on a free port, with a certificate of its own. Start it with `running`."""
    port, files = free_port(), (folder / "oidc-provider.pem", folder / "oidc-provider-key.pem")
    for path, pem in zip(files, self_signed_pem(), strict=True):
        path.write_bytes(pem)
    return Provider(f"https://127.0.0.1:{port}", ("127.0.0.1", port), *files, files[0], redirect_uris)


class _NoRedirects(request.HTTPRedirectHandler):
    def redirect_request(self, *_):
        return None
