"""Finds the tokens whose end will have another effect, and the token for all services."""

from collections.abc import Iterator

from weft.answers.acl import Token
from weft.kernel.codes import Code

from ..client.api import ApiClient, ApiError
from ..client.holdings import Holder, fetch_holdings
from ..client.services_token import fetch_services_tokens
from ..doctor.finding import format_names
from .finding import Finding

_BY_VAULT = "Vault "  # how its Consul secrets engine begins a token's description


def check_services_token(api: ApiClient) -> Iterator[Finding]:
    for accessor in fetch_services_tokens(api):
        text = (
            f"the token {accessor} (services.token) may write every service; it keeps working, but weft "
            "doctor and weft status will exit with 1 until you follow doctor's steps"
        )
        yield Finding("token", accessor, text, blocks=False)


def check_ending_tokens(api: ApiClient) -> Iterator[Finding]:
    """Names the credentials that would outlive their token under the previous release, but may not now."""
    try:
        tokens: list[Token] = api.get("/v1/acl/tokens")
    except ApiError as error:
        if error.has_code(Code.ACL_DISABLED):
            return
        raise
    for token in tokens:
        accessor = token["AccessorID"]
        if token["Description"].startswith(_BY_VAULT):
            effect = "will be revoked when Vault deletes it"
        elif "ExpirationTime" in token:
            effect = (
                f"will end with it at {token['ExpirationTime']}, if it was registered from another machine"
            )
        else:
            continue
        held = fetch_holdings(api, Holder(accessor, None, None))["Tokens"]
        if names := [name for row in held for name in row["Credentials"]]:
            text = f"what the token {accessor} has obtained {effect}: {format_names(names)}"
            yield Finding("token", accessor, f"{text}; give it a token that lasts", blocks=False)
