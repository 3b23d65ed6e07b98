"""The two ways to sign in with an auth method of the type `oidc`. Only the servers talk to the provider."""

import re
import secrets
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qs

from weft.answers.acl import OidcAuthUrl, OidcDeviceGrant, OidcMethod, Token
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import Unavailable, WeftError

from ..views.output import say
from .browser import open_in_browser
from .oidc_listener import listen_for_callback

BROWSER_WAIT_S = 600  # the servers accept a state for as long
SLOW_DOWN_S = 5  # RFC 8628, section 3.5
PROVIDER_TEXT_CHARS_MAX = 300


class SignInFailed(WeftError):
    """Expected. The provider refused the sign-in, or the user did not finish it in time."""


def list_methods(api: ApiClient) -> list[str]:
    """Returns the names of the auth methods of the type `oidc`. Raises ApiError, Unavailable."""
    methods: list[OidcMethod] = api.get("/v1/internal/ui/oidc-auth-methods")
    return [method["Name"] for method in methods]


def code_flow(
    api: ApiClient, method: str, meta: Mapping[str, str], listen: tuple[str, int], browser: Sequence[str]
) -> Token:
    """Signs in by the authorization code flow, with a redirect to `listen`, and returns the new token.

    If the command `browser` is empty, the user opens the printed address. Raises SignInFailed, PortTaken,
    ApiError, Unavailable.
    """
    flow = _new_flow(method)
    with listen_for_callback(*listen) as callback:
        body = flow | {"RedirectURI": callback.uri, "Meta": meta}
        begun: OidcAuthUrl = api.call("POST", "/v1/acl/oidc/auth-url", None, body)
        url = _web_address(begun["AuthURL"])
        state = parse_qs(url.partition("?")[2].partition("#")[0])["state"][0]
        callback.expect(state)
        hint = "Sign in with your browser. If it does not open, go to:" if browser else "To sign in, open:"
        say(hint, f"  {url}", err=True)
        if browser:
            with suppress(OSError):  # the user has the address
                open_in_browser(browser, url)
        query = callback.wait(BROWSER_WAIT_S)
        if query is None:
            raise SignInFailed(
                f"the browser did not return within {BROWSER_WAIT_S // 60} minutes; "
                "log in again, with --device if the browser is on another machine"
            )
        if "error" in query:
            cause = ": ".join(filter(None, (query["error"], query.get("error_description"))))
            remedy = "; correct the auth method's OIDCScopes" * (query["error"] == "invalid_scope")
            raise SignInFailed(f"the identity provider refused: {cause[:PROVIDER_TEXT_CHARS_MAX]}{remedy}")
        proof = {"State": state, "Code": query["code"], "Iss": query.get("iss", "")}
        token: Token = api.call("POST", "/v1/acl/oidc/callback", None, flow | proof)
        return token


def device_flow(api: ApiClient, method: str, meta: Mapping[str, str]) -> Token:
    """Signs in by a browser on any machine (RFC 8628). Raises SignInFailed, ApiError, Unavailable."""
    flow = _new_flow(method)
    try:
        grant: OidcDeviceGrant = api.call("POST", "/v1/acl/oidc/device-auth", None, flow | {"Meta": meta})
    except ApiError as refusal:
        if refusal.status not in (400, 403):
            raise
        remedy = "to sign in without the device flow, see: weft login --help"
        raise ApiError(refusal.status, f"{refusal.text}; {remedy}") from None
    url = _web_address(grant["VerificationURIComplete"] or grant["VerificationURI"])
    verb = "confirm" if grant["VerificationURIComplete"] else "enter"
    say(f"To sign in, open this address on any device, and {verb} the code {grant['UserCode']}:", err=True)
    say(f"  {url}", err=True)
    ends = time.monotonic() + grant["ExpiresIn"]
    interval_s = max(grant["Interval"], 1)
    failure = ""
    while time.monotonic() + interval_s < ends:
        time.sleep(interval_s)
        try:
            token: Token = api.call(
                "POST", "/v1/acl/oidc/device-token", None, flow | {"State": grant["State"]}
            )
        except Unavailable as error:
            failure = _warn_once(str(error), failure)
        except ApiError as error:
            if error.status == 202:
                interval_s += SLOW_DOWN_S if "slow_down" in error.text else 0
            elif error.status == 429 or error.status >= 500:
                failure = _warn_once(error.text, failure)
            else:
                raise
        else:
            return token
    raise SignInFailed(f"the code {grant['UserCode']} expired before the sign-in finished; log in again")


def _new_flow(method: str) -> dict[str, Any]:
    """Returns the fields that all requests of one sign-in share: the auth method and a new client nonce.

    The nonce is not sent through the browser, so nobody else can redeem the code.
    """
    return {"AuthMethod": method, "ClientNonce": secrets.token_urlsafe()}


def _warn_once(failure: str, previous: str) -> str:
    if failure != previous:
        say(f"warning: sign-in check failed; retrying: {failure}", err=True)
    return failure


def _web_address(url: str) -> str:
    """Returns `url` if it is a printable http(s) URL. Raises SignInFailed otherwise.

    A desktop would open any other scheme with some program.
    """
    if not re.fullmatch(r"https?://\S+", url, re.IGNORECASE) or not url.isprintable():
        shown = url[:PROVIDER_TEXT_CHARS_MAX]
        raise SignInFailed(f"the identity provider's address {shown!r} is not http(s); tell your operator")
    return url
