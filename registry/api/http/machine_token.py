"""Gives a local request the machine token that its secret stands for, before anything reads the secret."""

from aiohttp import web

from ...identity.errors import TokenUnknown
from ...identity.machine_access import MachineAccess
from ...identity.management import extract_token
from ..ui.gate import copy_headers
from . import origin

_OWN_PATHS = ("/v1/agent/service/", "/v1/agent/check/", "/v1/agent/checks", "/v1/agent/health/service/")
_REPORTS = tuple(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update"))


async def with_machine_token(machine: MachineAccess, request: web.BaseRequest) -> web.BaseRequest:
    """An ended token counts only for a report of health, and is unknown on all other routes.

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
    keeps_instances = url.path.startswith(_OWN_PATHS)
    if token == secret and not keeps_instances:
        return request
    is_local = origin.is_local_request(request.remote or "", request.headers)
    if is_local and keeps_instances:
        token = await machine.resolve(token, may_have_ended=url.path.startswith(_REPORTS))
    if token == secret or (request.secure and not is_local):
        return request
    headers = copy_headers(request)
    headers["X-Consul-Token"] = token
    return request.clone(headers=headers, rel_url=url.without_query_params("token"))
