"""Finds the `services.token` that `weft server --init` made up to 0.5.0, and any that has replaced it."""

from collections.abc import Iterable

from weft.answers.acl import Policy, Token
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.protocol.server_tokens import ANY_SERVICE, MADE_BY_INIT, MADE_BY_SHARE_DIR


def is_services_token(token: Token, policies: Iterable[Policy]) -> bool:
    """Whether the token, which has these policies, may write every service without anybody's asking."""
    return token["Description"] != MADE_BY_SHARE_DIR and any(map(_is_from_init, policies))


def _is_from_init(policy: Policy) -> bool:
    return (policy["Name"], policy["Description"]) == (ANY_SERVICE, MADE_BY_INIT)


def fetch_services_tokens(api: ApiClient) -> list[str]:
    """Returns the accessors of those tokens. It needs acl:read. Raises WeftError."""
    try:
        policies: list[Policy] = list(filter(_is_from_init, api.get("/v1/acl/policies")))
    except ApiError as error:
        if error.has_code(Code.ACL_DISABLED):
            return []
        raise
    tokens = (token for policy in policies for token in api.get("/v1/acl/tokens", policy=policy["ID"]))
    return [token["AccessorID"] for token in tokens if is_services_token(token, policies)]
