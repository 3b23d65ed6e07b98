"""Chooses the token that a service's unit stores. It is never one that expires or can create tokens."""

import socket
import time
from contextlib import suppress
from typing import NamedTuple

from weft.answers import Json
from weft.answers.acl import Policy, Token
from weft.api_client import local_secret, login_store
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError

from ..client.permissions import ACLS_OFF, FORBIDDEN, TIMEOUT_S, is_management_token, may_run, may_write
from ..views.output import say

RETRY_S = 1.0
BAD_REQUEST = 400
ANONYMOUS = "anonymous"


class Choice(NamedTuple):
    secret: str
    message: str = ""
    created: str = ""  # the accessor id of a new token


def choose(api: ApiClient, service: str, stored: str, is_flag: bool) -> Choice:
    """Chooses the ACL token that the service's systemd unit is to store. Raises WeftError.

    That is the first that fits of `api`'s token, the service's local secret, the token already `stored`, and
    a new one for this service alone. `api`'s token comes from a flag if `is_flag`, and else from the shell.

    Only the registry can tell what a token may do. So a first `weft enable` waits for it, as its unit would.
    """
    has_waited = False
    while True:
        try:
            return _choose(api, service, stored, is_flag)
        except (ApiError, Unavailable) as error:
            if isinstance(error, ApiError) and error.status < 500:
                raise
            if stored and api.token in ("", stored):
                return Choice(stored)
            if stored:
                raise Unavailable(
                    "no server can check the token; see `weft doctor`; nothing has changed"
                ) from None
            if not has_waited:
                say(f"waiting for the registry to check the token: {error}", err=True)
            has_waited = True
            time.sleep(RETRY_S)


def discard(api: ApiClient, choice: Choice) -> None:
    if choice.created:
        with suppress(WeftError):
            api.call("DELETE", f"/v1/acl/token/{choice.created}")


def _choose(api: ApiClient, service: str, stored: str, is_flag: bool) -> Choice:
    can_create = is_management_token(api)
    objection = "" if can_create or not api.token else _objection(api, service, stored, is_flag)
    if api.token and not (can_create or objection):
        return Choice(
            api.token, f"{service} now has the given token" if stored not in ("", api.token) else ""
        )
    local = local_secret.find(api, service)
    if local.secret:
        is_replaced = stored not in ("", local.secret)
        return Choice(local.secret, f"{service} now has its local secret in place of a token" * is_replaced)
    own = api.with_token(stored or ANONYMOUS)
    if not api.token and may_run(own, service) is not False:
        return Choice(own.token)
    if api.token and stored and may_run(own, service) and not is_management_token(own):
        return Choice(stored, f"{service} keeps its own token; yours is not stored")
    if can_create:
        token = _create(api, service)
        message = f"created the token {token['AccessorID']} for {service} alone; yours is not stored"
        return Choice(token["SecretID"], message, token["AccessorID"])
    problem = objection or f"{service} has no token that may register it"
    remedies = filter(None, (local.remedy, "pass --token-file with a token that does not expire"))
    raise EnvironmentProblem(f"{problem}: {', or '.join(remedies)}; nothing has changed")


def _objection(api: ApiClient, service: str, stored: str, is_flag: bool) -> str:
    """Returns why the unit must not store `api`'s token, or "". The unit needs it at each start."""
    if not is_flag and _is_personal_token(api, service):
        return f"your shell's token is personal, and {service} would depend on it"
    if api.token != stored and (expiry := _expiry(api)):
        return f"the token expires at {expiry}, and {service} could not start after that"
    return ""


def _expiry(api: ApiClient) -> str:
    try:
        token: Token = api.fresh_copy(TIMEOUT_S).get("/v1/acl/token/self")
    except ApiError as error:
        if error.status not in (ACLS_OFF, FORBIDDEN):
            raise
        return ""
    return token.get("ExpirationTime") or ""


def _is_personal_token(api: ApiClient, service: str) -> bool:
    """Whether the token comes from a login, or has rights that no sidecar needs."""
    rights = ("operator", ""), ("intention", service), ("node", ""), ("key", "")
    is_login = api.token == login_store.token_for(api.registry)
    return is_login or any(
        may_write(api, *right) and not may_write(api.with_token(ANONYMOUS), *right) for right in rights
    )


def _create(api: ApiClient, service: str) -> Token:
    def put(grants: Json) -> Token:
        about = {"Description": f"weft enable {service} on {socket.gethostname()}"}
        token: Token = api.call("PUT", "/v1/acl/token", {}, about | grants)
        return token

    try:
        return put({"ServiceIdentities": [{"ServiceName": service}]})
    except ApiError as error:
        if error.status != BAD_REQUEST:
            raise
    return put({"Policies": [{"ID": _policy_for(api, service)}]})


def _policy_for(api: ApiClient, service: str) -> str:
    """Creates an ACL policy with the rules of a service identity, if it is missing, and returns its id.

    It is for a name that a service identity does not allow, such as `Shop.v1`. Raises EnvironmentProblem if
    the policy exists with other rules.
    """
    from hashlib import sha256

    from registry.acl.templates import SERVICE_RULES

    digest = sha256(service.encode()).hexdigest()[:16]
    name = f"service-{digest}"
    rules = SERVICE_RULES.replace("{name}", service)
    with suppress(ApiError):  # another instance has made it
        api.call("PUT", "/v1/acl/policy", {}, {"Name": name, "Description": service, "Rules": rules})
    policy: Policy = api.get(f"/v1/acl/policy/name/{name}")
    if policy["Rules"] != rules:
        raise EnvironmentProblem(
            f"the policy {name} was edited; pass a token for {service} with --token-file"
        )
    return policy["ID"]
