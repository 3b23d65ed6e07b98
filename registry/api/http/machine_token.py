"""Gives a local request the machine token that its secret stands for, before anything reads the secret."""

from aiohttp import web

from ...identity.errors import TokenUnknown
from ...identity.machine_access import MachineAccess
from ...identity.management import extract_token
from ..ui.gate import copy_headers
from . import origin

_OWN_PATHS = ("/v1/agent/service/", "/v1/agent/check/", "/v1/agent/checks", "/v1/agent/health/service/")
_SERVICES = "/v1/agent/services"  # only with `?kept`, so that a client learns there that its token has ended
_LOOKUPS = (
    *("/v1/health/service/", "/v1/health/connect/", "/v1/catalog/service/", "/v1/discovery-chain/"),
    "/v1/health/checks/",  # a drain's progress
    "/v1/config/proxy-defaults/",  # Envoy's bootstrap
)


async def with_machine_token(machine: MachineAccess, request: web.BaseRequest) -> web.BaseRequest:
    """An ended token counts only on the routes that keep an instance, and is unknown on all others.

    A local secret also works at the plain HTTP listener, which serves this machine's containers.
    """
    url = request.rel_url
    try:
        secret = extract_token(url.query.get("token", ""), request.headers)
    except TokenUnknown:  # the request gets this error when it is served
        return request
    if not secret:
        return request
    token = machine.resolve_local_secret(secret)
    path = url.path
    if path.startswith(_LOOKUPS):  # the most frequent reads, so a valid token passes at the first question
        is_own = False
        keeps_instances = await machine.has_ended(token, may_wait=False)
    else:
        is_own = keeps_instances = path.startswith(_OWN_PATHS) or (path == _SERVICES and "kept" in url.query)
    if token == secret and not keeps_instances:
        return request
    is_local = origin.is_local_request(request.remote or "", request.headers)
    if is_local and keeps_instances:
        token = await machine.resolve(token, may_wait=is_own)
    if token == secret or (request.secure and not is_local):
        return request
    headers = copy_headers(request)
    headers["X-Consul-Token"] = token
    return request.clone(headers=headers, rel_url=url.without_query_params("token"))
