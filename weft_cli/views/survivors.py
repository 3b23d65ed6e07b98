"""Sans-IO. Names the access that survives a revocation, from the holdings of the clusters that were asked."""

from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

Row = Mapping[str, Any]
_PLURALS = {
    "login": "logins without a subject",
    "credential": "credentials",
    "session": "sessions",
    "token": "tokens",
    "join-token": "join tokens",
}


class Kind(StrEnum):
    FAILED = "failed"  # something could not be ended, or a cluster did not answer
    UNASKED = "unasked"
    CUT_OFF = "cut-off"
    MADE = "made"
    SECRETS = "secrets"
    LOGIN = "login"
    UNRECORDED = "unrecorded"
    UNMATCHED = "unmatched"


class Survivor(NamedTuple):
    kind: Kind
    cluster: str
    text: str


def still_held(cluster: str, holdings: Row) -> Iterator[Survivor]:
    """`holdings` are from after the revocation."""
    for token in holdings["Tokens"]:
        held = [
            *(() if token.get("Ended") or token.get("Blocked") else (f"token {token['AccessorID']}",)),
            *(f"the credential of {it}" for it in token["Credentials"]),
            *(f"session {it}" for it in token["Sessions"]),
        ]
        yield from (Survivor(Kind.FAILED, cluster, f"{it} still works; repeat the command") for it in held)


def made_tokens(cluster: str, holdings: Row) -> Iterator[Survivor]:
    """Services may depend on these, so a revocation only names them."""
    for it in holdings["Made"]:
        about = f" ({it['Description']})" if it["Description"] else ""
        if it["Kind"] == "token":
            text = (
                f"the token {it['ID']}{about} that they made works; to end it: weft acl token delete "
                f"{it['ID']} --everything"
            )
        else:
            used = f", and has admitted {it['UsedBy']}" if "UsedBy" in it else ""
            text = (
                f"the join token {it['ID']}{about} that they made exists{used}; to end it: weft join-token "
                f"delete {it['ID']}"
            )
        yield Survivor(Kind.MADE, cluster, text)


def beyond_tokens(cluster: str, before: Row, after: Row) -> Iterator[Survivor]:
    """What the end of tokens, credentials and sessions does not reach in this cluster."""
    yield from made_tokens(cluster, after)
    if any(it["ReadsSecrets"] for it in before["Tokens"]):
        text = "they had acl:write, and could read the secret of every token; replace those that matter"
        yield Survivor(Kind.SECRETS, cluster, text)
    if methods := after["AuthMethods"]:
        text = (
            f"a new login by {', '.join(methods)} succeeds if its JWT matches a binding rule; disable them "
            "at the identity provider, and wait until their last JWT has expired"
        )
        yield Survivor(Kind.LOGIN, cluster, text)
    if after.get("IsPartial"):
        text = (
            "this server is too old to tell of sessions, of tokens that they made, and of logins; upgrade it"
        )
        yield Survivor(Kind.UNRECORDED, cluster, text)
    if counts := [f"{_PLURALS.get(kind, kind)}: {count}" for kind, count in after["Unrecorded"].items()]:
        text = f"some may be theirs, because it is not recorded who made them ({', '.join(counts)})"
        yield Survivor(Kind.UNRECORDED, cluster, text)


def unasked_peers(asked: Mapping[str, Row], silent: Sequence[str]) -> Iterator[Survivor]:
    """Names the peers that share roles with the clusters `asked`. The `silent` ones are named as failures."""
    domains = {it["TrustDomain"] for it in asked.values()}
    names = {*asked, *(it["Datacenter"].lower() for it in asked.values())}
    for cluster, holdings in asked.items():
        for peer in holdings["Peers"]:
            # A deleted peering, or an older server, gives only the peer's name.
            is_asked = peer["TrustDomain"] in domains if peer["TrustDomain"] else peer["Name"] in names
            if peer["MayHold"] and not is_asked and peer["Name"] not in silent:
                text = f"it shares or shared roles with {cluster}, and was not asked; add it to --cluster"
                yield Survivor(Kind.UNASKED, peer["Name"], text)


def cut_off_peers(cluster: str, holdings: Row) -> Iterator[Survivor]:
    """For a cluster that has just revoked certificates."""
    for peer in holdings["Peers"]:
        if peer["CutOff"]:
            text = f"it accepts the certificates that {cluster} has revoked, until their link is back"
            yield Survivor(Kind.CUT_OFF, peer["Name"], text)
