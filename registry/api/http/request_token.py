"""Decides once which token a request stands for. Nothing else reads a token from its query or headers."""

from typing import TYPE_CHECKING, NamedTuple

from ...catalog.tables.acl_tokens import ANONYMOUS_SECRET
from ...identity.machine_access import MachineAccess
from ...identity.management import extract_token
from . import origin
from .request import BufferedRequest, Request

if TYPE_CHECKING:
    from .handling import Dependencies

_OWN_PATHS = ("/v1/agent/service/", "/v1/agent/check/", "/v1/agent/checks", "/v1/agent/health/service/")
_REPORTS = tuple(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update"))


class Browser(NamedTuple):
    """A request from a browser or a reverse proxy. `session` takes the place of the headers' token."""

    session: str = ""


class RequestToken(NamedTuple):
    secret: str = ""
    is_default: bool = False  # the client has sent none, so this is the default token of this process

    @property
    def sent(self) -> str:
        return "" if self.is_default else self.secret


async def token_of(parts: Dependencies, request: Request, browser: Browser | None) -> RequestToken:
    """Only a program of this machine gets the default token. Raises TokenUnknown."""
    in_query = request.rel_url.query.get("token", "")
    secret = extract_token(in_query or (browser.session if browser else ""), request.headers)
    if isinstance(request, BufferedRequest):  # an agent has done all this
        return RequestToken(secret or ANONYMOUS_SECRET)
    if secret:
        return RequestToken(await _machine_token(parts.machine, request, secret))
    default = parts.tokens.get("default")
    if browser or origin.is_plain_http(request.headers) or (default and _is_remote_https(request)):
        return RequestToken(ANONYMOUS_SECRET)
    return RequestToken(default, is_default=True)


async def _machine_token(machine: MachineAccess, request: Request, secret: str) -> str:
    """Returns the machine token that a local request's secret stands for, or else the secret.

    An ended token counts only for a report of health. A local secret also works at the plain HTTP listener,
    which serves this machine's containers.
    """
    token = machine.resolve_local_secret(secret)
    if request.path.startswith(_OWN_PATHS) and origin.is_local_request(request.remote or "", request.headers):
        return await machine.resolve(token, may_have_ended=request.path.startswith(_REPORTS))
    return secret if token == secret or _is_remote_https(request) else token


def _is_remote_https(request: Request) -> bool:
    return request.secure and not origin.is_local_request(request.remote or "", request.headers)
