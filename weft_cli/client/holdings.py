"""Fetches from one cluster the tokens, credentials, sessions and created objects of a person or token."""

from collections.abc import Sequence
from typing import NamedTuple

import click

from weft.answers.acl import HeldToken, Holdings, NamedPerson, Token
from weft.api_client.client import ApiClient

PATH = "/v1/acl/holdings"

credentials_option = click.option(
    "--revoke-credentials/--keep-credentials",
    "revokes",
    default=None,
    allow_from_autoenv=False,
    help="Revoke the instances and certificates that depend on the tokens, or let them run.",
)


def ending_query(revokes: bool | None, accept: Sequence[str]) -> dict[str, object]:
    """The query of a write that ends tokens. `revokes` is None if the operator has not decided."""
    if revokes is None:
        return {"accept": accept}
    return {"accept": accept, "credentials": "revoke" if revokes else "keep"}


class Holder(NamedTuple):
    """Whose access to look up: one token, or else the person with this `sub` and, unless None, this `iss`."""

    accessor: str | None
    subject: str | None
    issuer: str | None

    def __str__(self) -> str:
        return self.accessor or self.subject or ""

    @property
    def query(self) -> dict[str, str]:
        return {name: value for name, value in self._asdict().items() if value is not None}

    def is_person(self, person: NamedPerson) -> bool:
        return person["Subject"] == self.subject and self.issuer in (None, person["Issuer"])


def parse_holder(accessor: str | None, subject: str | None, issuer: str | None) -> Holder:
    """Builds a Holder from ACCESSOR, or from --subject and --issuer. Raises click's UsageError."""
    if bool(accessor) == ((subject, issuer) != (None, None)):
        raise click.UsageError("specify either ACCESSOR or --subject")
    if not (accessor or subject):
        raise click.UsageError("--subject needs a name, and --issuer needs --subject")
    return Holder(accessor or None, subject, issuer)


def require_one_issuer(tokens: list[HeldToken]) -> None:
    """Raises click's UsageError if the tokens come from logins at more than one issuer.

    Two issuers may have given one subject to different people.
    """
    if len(issuers := sorted({token["Login"]["Issuer"] for token in tokens})) > 1:
        raise click.UsageError(
            f"several issuers have this subject; choose with --issuer: {', '.join(map(repr, issuers))}"
        )


def fetch_holdings(api: ApiClient, holder: Holder) -> Holdings:
    """Fetches the tokens of a person, or one token, with all that was obtained or created with them.

    Raises ApiError.
    """
    holdings: Holdings = api.get(PATH, consistent="", **holder.query)
    return holdings


def bare_token(accessor: str) -> HeldToken:
    """Returns the row for a token of which only the accessor id is known."""
    return {"AccessorID": accessor, "ReadsSecrets": False, "Credentials": [], "Sessions": []}


def list_logins(api: ApiClient, holder: Holder) -> list[Token]:
    """Returns the person's tokens, with their secrets if the client may see them. Raises ApiError."""
    rows: list[Token] = api.get(
        "/v1/acl/tokens", subject=str(holder.subject), consistent="", imported="", ended=""
    )
    logins = [row for row in rows if "Login" in row and row["Login"]["Subject"] == holder.subject]
    return [login for login in logins if holder.issuer in (None, login["Login"]["Issuer"])]
