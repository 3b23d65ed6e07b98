"""The first stop of a request from a browser or a reverse proxy.

The gate serves the UI's files. It turns any other request into one that a program could have sent: without
the proxy's prefix, and with its session apart. Nothing behind the gate reads cookies.
"""

from contextlib import suppress

from aiohttp import web
from multidict import CIMultiDict
from yarl import URL

from ...acl.browser_sessions import SessionParts
from ...identity.errors import TokenUnknown
from ...ui.settings import UiSettings
from ..http.current_caller import caller_for_token
from ..http.errors import Forbidden, NotFound, SessionEnded
from ..http.handling import Dependencies
from ..http.loopback_guard import check_host, check_host_and_origin, check_origin
from ..http.origin import FORWARDED_FOR, is_plain_http
from ..http.request import Request
from ..http.request_token import Browser
from . import files, session_names

SESSION_HEADER = "X-Weft-Session"
SIGNED_OUT = "none"
SESSION_CHARS_MAX = 4096  # browsers drop a larger cookie
_READS = ("GET", "HEAD", "OPTIONS")


class BrowserGate:
    def __init__(self, parts: Dependencies, settings: UiSettings) -> None:
        self._parts = parts
        self._is_enabled = settings.enabled
        self._origins = {address.origin for address in settings.addresses}
        self._hosts = {host for address in settings.addresses for host in address.hosts}
        self._prefixes = sorted(
            {address.prefix for address in settings.addresses} - {""}, key=len, reverse=True
        )

    async def check(self, request: Request, secret: str = "") -> None:
        """Raises Forbidden for a request from another site's page. Over TLS, only writes are checked. Also
        refuses remote plain HTTP unless ACLs deny by default. A server checks this even if an agent has,
        because the agent's copy of the default policy may be stale."""
        if is_plain_http(request.headers):
            with suppress(TokenUnknown):  # an agent learns the default policy with a token's rights
                await caller_for_token(self._parts, secret)
            if self._parts.default_policy != "deny":
                raise Forbidden(
                    "Plain HTTP is served only while ACLs deny by default: use HTTPS or 127.0.0.1"
                )
        if not request.secure:
            check_host_and_origin(request.headers, self._hosts, self._origins)
        elif request.method not in _READS:
            check_origin(request.headers, "https", self._origins)

    def applies_to(self, request: Request) -> bool:
        """Whether the request needs `serve_or_rewrite`. False for a direct `/v1/` call by a non-browser."""
        headers = request.headers
        is_browser = SESSION_HEADER in headers or "Cookie" in headers or "Origin" in headers
        return is_browser or not request.path.startswith("/v1/") or self._is_proxied(request)

    async def serve_or_rewrite(
        self, request: web.BaseRequest
    ) -> tuple[web.BaseRequest, Browser | None] | web.Response:
        """Returns a UI file or a redirect, or else the request rewritten for the API, and whether it is a
        browser's. Raises ApiError, TokenUnknown, NoServers."""
        if request.path in self._prefixes:
            return files.redirect(request, f"{request.rel_url.name}/")
        request = self._strip_prefix(request)
        if request.path == "/ui" or request.path.startswith("/ui/"):
            return await self._serve_file(request)
        if request.path == "/" and self._is_enabled and "text/html" in request.headers.get("Accept", ""):
            return await self._serve_file(request)
        return await self._for_api(request)

    def _strip_prefix(self, request: web.BaseRequest) -> web.BaseRequest:
        url = request.rel_url
        for prefix in self._prefixes:
            if url.raw_path.startswith(f"{prefix}/"):
                path = "/" + url.raw_path.removeprefix(prefix).lstrip("/")
                stripped = URL.build(path=path, query_string=url.raw_query_string, encoded=True)
                return request.clone(rel_url=stripped)
        return request

    async def _serve_file(self, request: web.BaseRequest) -> web.Response:
        if not self._is_enabled:
            raise NotFound("The web UI is disabled: start this process without --no-ui\n")
        if not _is_navigation(request):
            await self.check(request)
        elif not request.secure:
            check_host(request.headers, self._hosts)
        return await files.serve(request)

    async def _for_api(self, request: web.BaseRequest) -> tuple[web.BaseRequest, Browser | None]:
        headers = copy_headers(request)
        key = headers.popall(SESSION_HEADER, [""])[0]
        cookies = _session_cookies(headers.popall("Cookie", []))
        is_proxied = self._is_proxied(request)
        browser = Browser() if key or cookies or is_proxied else None
        if key == SIGNED_OUT:
            headers.popall("Authorization", None)  # a reverse proxy may add its own
        elif key:
            browser = Browser(SessionParts(key, cookies.get(session_names.cookie_name(key), "")).token)
            if (request.method, request.path) != ("DELETE", session_names.PATH):
                await self._verify_session(browser.session)
        if is_proxied:
            headers.add(FORWARDED_FOR, "unknown")  # the proxy's users are not programs of this machine
        if "Origin" in headers:
            headers[session_names.SCHEME_HEADER] = (
                "https" if headers["Origin"].startswith("https:") else "http"
            )
        return request.clone(headers=headers), browser

    async def _verify_session(self, token: str) -> None:
        """Raises SessionEnded (401) for an invalid session. An agent cannot leave this check to a server,
        because the agent interprets a server's 401 as "ACLs are off"."""
        if len(token) > SESSION_CHARS_MAX or not token.isprintable():
            raise SessionEnded
        try:
            await caller_for_token(self._parts, token)
        except TokenUnknown:
            raise SessionEnded from None

    def _is_proxied(self, request: Request) -> bool:
        return bool(self._hosts) and request.headers.get("Host", "").lower() in self._hosts


def copy_headers(request: web.BaseRequest) -> CIMultiDict[str]:
    """Copies the headers and replaces invalid UTF-8, on which `request.clone` fails. For example, a reverse
    proxy may add a user name in Latin-1."""
    return CIMultiDict(
        (name, value.encode(errors="replace").decode()) for name, value in request.headers.items()
    )


def _is_navigation(request: web.BaseRequest) -> bool:
    headers = request.headers
    return (headers.get("Sec-Fetch-Mode"), headers.get("Sec-Fetch-Dest")) == ("navigate", "document")


def _session_cookies(lines: list[str]) -> dict[str, str]:
    """Returns Weft's session cookies. Avoids `http.cookies`, which drops all cookies if one is malformed."""
    pairs = (cookie.strip().partition("=") for line in lines for cookie in line.split(";"))
    return {name: value for name, _, value in pairs if name.startswith(session_names.COOKIE_PREFIX)}
