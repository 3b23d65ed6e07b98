"""Adds the service's local secret (a node-local token) to `--mesh-discovery` requests that have no token.

So an application can find services and register itself without one. The application never sees the secret, so
it goes only to routes whose answers cannot hold one.
"""

from aiohttp import web
from multidict import CIMultiDict

from weft.host.connection_owner import peer_uid
from weft.protocol.machines import LOCAL_PREFIX

from .supervised import Supervised

_TOKEN_HEADERS = ("X-Consul-Token", "Authorization")
_READS = ("/v1/catalog/", "/v1/health/", "/v1/agent/health/")
LISTS = ("/v1/agent/services", "/v1/agent/checks")


def is_catalog_read(request: web.BaseRequest) -> bool:
    return request.method == "GET" and (request.path.startswith(_READS) or request.path in LISTS)


def with_local_secret(request: web.BaseRequest, supervised: Supervised) -> web.BaseRequest:
    """Adds the local secret to a request without a token, if one of the `trusted_users` has sent it."""
    secret = supervised.token
    has_token = request.query.get("token") or any(map(request.headers.get, _TOKEN_HEADERS))
    may_leave_route = ".." in request.path.split("/")
    if has_token or may_leave_route or not secret.startswith(LOCAL_PREFIX) or request.transport is None:
        return request
    ends = map(request.transport.get_extra_info, ("peername", "sockname"))
    if peer_uid(*ends) not in supervised.trusted_users:
        return request
    headers = CIMultiDict(request.headers)
    headers[_TOKEN_HEADERS[0]] = secret
    try:
        return request.clone(headers=headers)
    except UnicodeError:  # a header is not UTF-8
        return request
