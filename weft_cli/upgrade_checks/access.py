"""Finds the default tokens, intentions and ACL objects that this release treats differently."""

from collections.abc import Iterator

from weft.answers.intentions import Intention
from weft.kernel.codes import Code
from weft.protocol.ports import ANY_PORT

from ..client.api import ApiClient, ApiError
from ..client.rows import intention_source
from .finding import Finding

NAMES_SHOWN_MAX = 10
_AGENT_HTTPS_META = "weft-https-port"  # as the previous release registers it


def check_default_tokens(api: ApiClient) -> Iterator[Finding]:
    """No route tells whether a process has a default token, so this names the agents that serve HTTPS."""
    nodes = api.get("/v1/catalog/nodes")
    if names := [node["Node"] for node in nodes if _AGENT_HTTPS_META in (node["Meta"] or {})]:
        more = f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else ""
        text = (
            f"a default token will not apply to other machines that call the HTTPS port of "
            f"{', '.join(names[:NAMES_SHOWN_MAX])}{more}; give such callers a token of their own"
        )
        yield Finding("default-token", names[0], text, blocks=False)


def check_intentions(api: ApiClient) -> Iterator[Finding]:
    rows: list[Intention] = api.get("/v1/connect/intentions")
    for row in rows:
        if _is_port_denial_that_allows(row):
            name = f"{intention_source(row)} => {row['DestinationName']}"
            text = f"the intention {name} denies ports, and allows all others; check that you meant to"
            yield Finding("intention", name, text, blocks=False)
    if named := {row["SourcePeer"] for row in rows if "SourcePeer" in row and row["Action"] != "deny"}:
        for peer in sorted(named - _peer_names(api)):
            text = f"intentions allow {peer}, which is no peer; if it was deleted, delete them too"
            yield Finding("intention", peer, f"{text}, or its next peering may inherit them", blocks=False)


def _is_port_denial_that_allows(row: Intention) -> bool:
    """Whether the row is what `--deny --on-port` wrote up to 0.5.0, whatever access the caller had."""
    *denials, last = row.get("Permissions") or [{}]
    are_ports = all(rule.keys() == {"Action", "Port"} and rule["Action"] == "deny" for rule in denials)
    return bool(denials) and are_ports and last == {"Action": "allow", "Port": ANY_PORT}


def _peer_names(api: ApiClient) -> set[str]:
    try:
        return {peering["Name"] for peering in api.get("/v1/peerings")}
    except ApiError as error:
        if error.status == 400:  # the servers run with --no-peering
            return set()
        raise


def check_auth_methods(api: ApiClient) -> Iterator[Finding]:
    try:
        names = [method["Name"] for method in api.get("/v1/acl/auth-methods")]
    except ApiError as error:
        if error.has_code(Code.ACL_DISABLED):
            return
        raise
    for name in names:
        config = api.get(f"/v1/acl/auth-method/{name}")["Config"] or {}
        if any(key.lower() == "oidcacrvalues" and value for key, value in config.items()):
            text = f"auth method {name} will refuse an ID token whose acr is none of its OIDCACRValues"
            yield Finding("auth-method", name, f"{text}; check that the provider sends it", blocks=False)
