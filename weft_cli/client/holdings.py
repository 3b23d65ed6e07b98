"""Asks one cluster what a person or a token holds there."""

from typing import Any, NamedTuple

import click

from weft.kernel.errors import Unavailable
from weft.kernel.peers import split_qualified

from .api import ApiClient, ApiError

Row = dict[str, Any]
PATH = "/v1/acl/holdings"
FORBIDDEN, NOT_FOUND = 403, 404


class Holder(NamedTuple):
    """One token, or else the person with this `sub` and, unless it is None, this `iss`."""

    accessor: str | None
    subject: str | None
    issuer: str | None

    def __str__(self) -> str:
        return self.accessor or self.subject or ""

    @property
    def query(self) -> dict[str, str]:
        return {name: value for name, value in self._asdict().items() if value is not None}


def parse_holder(accessor: str | None, subject: str | None, issuer: str | None) -> Holder:
    """Raises click's UsageError."""
    if bool(accessor) == ((subject, issuer) != (None, None)):
        raise click.UsageError("specify either ACCESSOR or --subject")
    if not (accessor or subject):
        raise click.UsageError("--subject needs a name, and --issuer needs --subject")
    return Holder(accessor or None, subject, issuer)


def require_one_issuer(tokens: list[Row]) -> None:
    """Two issuers may have given one subject to different people. Raises click's UsageError."""
    if len(issuers := sorted({it["Login"]["Issuer"] for it in tokens})) > 1:
        raise click.UsageError(
            f"several issuers have this subject; choose with --issuer: {', '.join(map(repr, issuers))}"
        )


def fetch_holdings(api: ApiClient, holder: Holder) -> Row:
    """Returns the answer of PATH. For an older server, it has `IsPartial`, and only tokens and peers.

    Raises ApiError, and Unavailable if the server cannot select by subject.
    """
    try:
        return dict(api.get(PATH, consistent="", **holder.query))
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
    tokens = list_logins(api, holder) if holder.subject else _read_token(api, str(holder.accessor))
    return {
        "IsPartial": True,
        "TrustDomain": api.get("/v1/connect/ca/roots")["TrustDomain"],
        "Datacenter": "",
        "Tokens": [it | {"Credentials": [], "Sessions": [], "ReadsSecrets": False} for it in tokens],
        "Made": [],
        "Unrecorded": {},
        "AuthMethods": [],
        "Peers": [
            {"Name": it["Peer"], "TrustDomain": "", "MayHold": True, "CutOff": False}
            for it in _sharing_statuses(api) or ()
            if it["Import"] or it["Export"]["Roles"]
        ],
    }


def list_logins(api: ApiClient, holder: Holder) -> list[Row]:
    """Returns the person's tokens, with their secrets if the client may see them. Raises as above."""
    if _sharing_statuses(api) is None:  # such a server ignores `subject`, and would send every secret
        raise Unavailable(
            "this server does not record the subjects of logins; upgrade the servers, and find older logins "
            "with: weft acl token list"
        )
    rows = api.get("/v1/acl/tokens", subject=str(holder.subject), consistent="", imported="", ended="")
    logins = [it for it in rows if it.get("Login", {}).get("Subject") == holder.subject]
    return [it for it in logins if holder.issuer in (None, it["Login"]["Issuer"])]


def _sharing_statuses(api: ApiClient) -> list[Row] | None:
    """None for a server from before shared roles, which came in one release with the subjects of logins."""
    try:
        return list(api.get("/v1/acl/peers"))
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
    return None


def _read_token(api: ApiClient, accessor: str) -> list[Row]:
    """An older server finds a token only by its full id, and hides whether an ended one holds anything."""
    own_id, home = split_qualified(accessor)
    homes = [] if home else [it["Peer"] for it in _sharing_statuses(api) or () if it["Import"]]
    rows = []
    for name in accessor, *(f"{own_id}@{it}" for it in homes):
        try:
            rows.append(api.get(f"/v1/acl/token/{name}"))
        except ApiError as error:
            if error.status != FORBIDDEN:
                raise
            rows.append({"AccessorID": name, "Ended": True, "IsGuess": True})
    return rows
