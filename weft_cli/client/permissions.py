"""Asks the registry what a token may do."""

from contextlib import suppress
from typing import TYPE_CHECKING

from weft.api_client.client import ApiClient, ApiError
from weft.api_client.local_secret import is_listed
from weft.kernel.errors import WeftError
from weft.protocol.machines import LOCAL_PREFIX

from ..views.output import say

if TYPE_CHECKING:
    from weft.answers.acl import Authorization

ACLS_OFF = 401
FORBIDDEN = 403
TIMEOUT_S = 5.0


def may_write(api: ApiClient, resource: str, name: str = "") -> bool | None:
    """Whether the client's token may write the resource. None: the cluster has no ACLs. Raises WeftError."""
    api = api.fresh_copy(TIMEOUT_S)
    question = {"Resource": resource, "Segment": name, "Access": "write"}
    try:
        answer: Authorization = api.call("POST", "/v1/internal/acl/authorize", None, [question])[0]
        return answer["Allow"]
    except ApiError as error:
        if error.status not in (ACLS_OFF, FORBIDDEN):
            raise
        return None if error.status == ACLS_OFF else False


def may_run(api: ApiClient, service: str) -> bool | None:
    """Like `may_write` for the service, but the token may also be a local secret."""
    if api.token.startswith(LOCAL_PREFIX):
        return is_listed(api.fresh_copy(TIMEOUT_S), service)
    return may_write(api, "service", service)


def is_management_token(api: ApiClient) -> bool:
    """Whether the client's token can create tokens, and so gain every right. Raises WeftError."""
    return api.token not in ("", "anonymous") and bool(may_write(api, "acl"))


def warn_if_management_token(api: ApiClient, holder: str, enough: str) -> None:
    with suppress(WeftError):
        if is_management_token(api):
            say(f"warning: {holder} gets a management token; give it one with only {enough}", err=True)
