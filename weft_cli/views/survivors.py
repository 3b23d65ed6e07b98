"""Describes the access that remains after a revocation, from each cluster's /v1/acl/holdings. Sans-IO."""

from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from shlex import quote
from typing import NamedTuple

from weft.answers.acl import Holdings, MadeObject, NamedPerson

_PLURALS = {
    "login": "logins without a subject",
    "credential": "credentials",
    "session": "sessions",
    "token": "tokens",
    "join-token": "join tokens",
    "agent": "agents",
    "peering-token": "peering tokens",
    "peering": "peerings",
}
SUBJECT_HINT = "a subject is often an id, which `weft acl token list` shows after the name"
UNCHECKED = (
    "what they wrote stays, such as rows of the catalog, keys, config entries and prepared queries, "
    "and secrets that they read stay valid; find their writes in the audit logs of servers and agents, and "
    "with: weft config history"
)
"""Printed after every revocation, because no creator is recorded for these objects. It causes no failure."""


class Kind(StrEnum):
    FAILED = "failed"  # something could not be ended, or a cluster did not answer
    UNASKED = "unasked"
    CUT_OFF = "cut-off"
    MADE = "made"
    SECRETS = "secrets"
    LOGIN = "login"
    UNRECORDED = "unrecorded"
    UNMATCHED = "unmatched"
    NAMESAKE = "namesake"  # a login with the person's name, but another subject or issuer


class Survivor(NamedTuple):
    """One item of access that may remain in a cluster after a revocation, with a text for the operator."""

    kind: Kind
    cluster: str
    text: str


def still_held(cluster: str, holdings: Holdings) -> Iterator[Survivor]:
    """Yields a failure for each token, credential and session that still works.

    `holdings` must be fetched after the revocation.
    """
    for token in holdings["Tokens"]:
        held = [
            *(() if token.get("Ended") or token.get("Blocked") else (f"token {token['AccessorID']}",)),
            *(f"the credential of {credential}" for credential in token["Credentials"]),
            *(f"session {session}" for session in token["Sessions"]),
        ]
        yield from (
            Survivor(Kind.FAILED, cluster, f"{description} still works; repeat the command")
            for description in held
        )


def made_by_holder(cluster: str, holdings: Holdings) -> Iterator[Survivor]:
    """Yields the tokens, agents and peerings that the revoked person or token created.

    Services may depend on these, so a revocation only lists them.
    """
    return (Survivor(Kind.MADE, cluster, _describe_made(row)) for row in holdings["Made"])


def _describe_made(row: MadeObject) -> str:
    name = row["ID"]
    about = f" ({row['Description']})" if row["Description"] else ""
    match row["Kind"]:
        case "token":
            what = f"the token {name}{about} that they made works"
            remedy = f"acl token delete {name} --everything"
        case "join-token":
            used = f", and has admitted {row['UsedBy']}" if "UsedBy" in row else ""
            what = f"the join token {name}{about} that they made exists{used}"
            remedy = f"join-token delete {name}"
        case "agent":
            what = f"the agent {name} has joined with a join token that they made"
            remedy = f"operator remove-agent {name}"
        case "peering-token" if row.get("Renews"):
            what = f"the unused token that they made to renew the peering with {name} works"
            remedy = f"peering invite {name}, with the options of its first invitation"
        case "peering-token":
            what = f"the unused peering token for {name} that they made works"
            remedy = f"peering delete {name}"
        case "peering":
            what = f"the peering with {name} rests on a peering token that they made or accepted"
            remedy = f"peering delete {name}"
        case other:  # from a newer server
            return f"the {other} {name}{about} that they made exists"
    return f"{what}; to revoke it: weft {remedy}"


def beyond_tokens(cluster: str, before: Holdings, after: Holdings) -> Iterator[Survivor]:
    """Yields the access in this cluster that revoking tokens, credentials and sessions does not remove.

    That is created objects, instances that belong to their machines, secrets that could be read, new logins,
    and objects of unknown origin.
    """
    yield from made_by_holder(cluster, after)
    for key in sorted({key for token in before["Tokens"] for key in token.get("Adopted", ())}):
        _, node, instance_id = key.split("/", 2) if "/" in key else ("", "NODE", "ID")
        text = (
            f"the instance {key} that they registered belongs to its machine, and they may have its "
            f"credential; to deregister it, run on {node}: weft services deregister {quote(instance_id)}"
        )
        yield Survivor(Kind.MADE, cluster, text)
    if any(token["ReadsSecrets"] for token in before["Tokens"]):
        text = (
            "they had acl:write, and could read the secret of every token, snapshots and the servers' keys; "
            "replace those that matter"
        )
        yield Survivor(Kind.SECRETS, cluster, text)
    if methods := after["AuthMethods"]:
        text = (
            f"a new login by {', '.join(methods)} succeeds if its JWT matches a binding rule; disable them "
            "at the identity provider, and wait until their last JWT has expired"
        )
        yield Survivor(Kind.LOGIN, cluster, text)
    if lost := before.get("UnrecordedLeaves"):
        yield Survivor(Kind.UNRECORDED, cluster, lost)
    if counts := [f"{_PLURALS.get(kind, kind)}: {count}" for kind, count in after["Unrecorded"].items()]:
        text = f"some may be theirs, because it is not recorded who made them ({', '.join(counts)})"
        yield Survivor(Kind.UNRECORDED, cluster, text)


def namesake(cluster: str, person: NamedPerson) -> Survivor:
    """Describes a login that may be the revoked person's: Entra ID gives each client another subject."""
    flags = f"--subject {quote(person['Subject'])} --issuer {quote(person['Issuer'])}"
    text = (
        f"{person['Name']} has a token under another subject or issuer; if that is the same person, "
        f"repeat the command with {flags}"
    )
    return Survivor(Kind.NAMESAKE, cluster, text)


def unasked_peers(asked: Mapping[str, Holdings], silent: Sequence[str]) -> Iterator[Survivor]:
    """Yields the peers that share or shared roles with the clusters `asked`, but were not queried.

    The `silent` clusters, which did not answer, are left out, because they are reported as failures.
    """
    domains = {holdings["TrustDomain"] for holdings in asked.values()}
    names = {*asked, *(holdings["Datacenter"].lower() for holdings in asked.values())}
    for cluster, holdings in asked.items():
        for peer in holdings["Peers"]:
            # A deleted peering gives only the peer's name.
            is_asked = peer["TrustDomain"] in domains if peer["TrustDomain"] else peer["Name"] in names
            if peer["MayHold"] and not is_asked and peer["Name"] not in silent:
                text = f"it shares or shared roles with {cluster}, and was not asked; add it to --cluster"
                yield Survivor(Kind.UNASKED, peer["Name"], text)


def cut_off_peers(cluster: str, holdings: Holdings) -> Iterator[Survivor]:
    """Yields the cluster's disconnected peers, which still accept the certificates it just revoked."""
    for peer in holdings["Peers"]:
        if peer["CutOff"]:
            text = f"it accepts the certificates that {cluster} has revoked, until their link is back"
            yield Survivor(Kind.CUT_OFF, peer["Name"], text)
