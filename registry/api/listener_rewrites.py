"""Rewrites requests from the Unix socket and from the plain HTTP listener for other machines.

A rewritten request looks like one from the loopback listener. An agent forwards the added headers, so a
server applies the same rules.
"""

from collections.abc import Iterable

from aiohttp import web
from multidict import CIMultiDict

from weft.kernel.addresses import is_ip, split_authority

from ..host import LOOPBACK
from ..ui.settings import UiSettings
from .http import origin
from .http.errors import Forbidden
from .http.loopback_guard import check_origin
from .ui.gate import copy_headers


class ListenerRewrites:
    """Rewrites requests by listener. `names` are the plain HTTP listener's host names, in lower case."""

    def __init__(self, names: Iterable[str], ui: UiSettings) -> None:
        self._names = frozenset(names)
        self._proxied = {host for address in ui.addresses for host in address.hosts}

    async def rewrite_unix(self, request: web.BaseRequest) -> web.BaseRequest:
        """Treats a client of the Unix socket as a local program. Such clients send an arbitrary Host."""
        headers = copy_headers(request)
        if headers.get("Host", "").lower() not in self._proxied:
            headers["Host"] = LOOPBACK
        return request.clone(headers=headers, remote=LOOPBACK)

    async def rewrite_plain(self, request: web.BaseRequest) -> web.BaseRequest:
        """Marks the request as remote, so that it gets no default token. Raises Forbidden."""
        headers = copy_headers(request)
        # BrowserGate checks the host names of reverse proxies.
        if headers.get("Host", "").lower() not in self._proxied:
            self._check_host(headers)
        headers.popall("Upgrade", None)
        headers.add(origin.FORWARDED_FOR, "unknown")
        headers[origin.PLAIN] = "true"
        return request.clone(headers=headers)

    async def rewrite_shared(self, request: web.BaseRequest) -> web.BaseRequest:
        """Serves a port that local and remote clients share. Remote requests go through `rewrite_plain`."""
        own = request.transport.get_extra_info("sockname") if request.transport else None
        is_local = own and own[0] == LOOPBACK and origin.is_loopback(request.remote or "")
        if is_local and _host_name(request.headers.get("Host", "")) not in self._names:
            return request
        return await self.rewrite_plain(request)

    def _check_host(self, headers: CIMultiDict[str]) -> None:
        """Refuses unknown host names, to prevent DNS rebinding. An IP address cannot be rebound."""
        name = _host_name(headers.get("Host", ""))
        if name not in self._names and name != "localhost" and not is_ip(name):
            raise Forbidden(f"Host {name[:100]!r} is not allowed: add it with --plain-http-host")
        if "Origin" in headers:
            check_origin(headers, "http", ())
            headers["Origin"] = f"http://{LOOPBACK}"
        headers["Host"] = LOOPBACK


def _host_name(host: str) -> str:
    return split_authority(host)[0].lower().removesuffix(".")
