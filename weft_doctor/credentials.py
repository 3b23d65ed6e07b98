"""Finds tokens that grant too much, and what was obtained with a peer's token that has ended. Sans-IO."""

from collections.abc import Iterable, Iterator
from shlex import quote

from weft.answers.acl import HeldToken, Holdings
from weft.protocol.server_tokens import MADE_BY_SHARE_DIR
from weft_cli.client.wording import format_names

from .finding import SHOWN_MAX, DoctorFinding, note, problem
from .remedies import Remedies, run_doctor_on


def services_token_finding(accessor: str, held: Iterable[HeldToken], remedies: Remedies) -> DoctorFinding:
    """`held` is what the token has obtained."""
    text = f"the token {accessor} (services.token) lets each machine that has it act as any service"
    keys = (key for row in held for key in (*row["Credentials"], *row.get("Adopted", ())))
    nodes = sorted({key.split("/")[1] for key in keys if key.count("/") > 1} - {remedies.here})
    return problem(
        f"{text}; for each of its instances, run `weft machine add NODE SERVICE`, and `weft enable SERVICE` "
        "on that node, then delete the token; to keep it for the containers of one host, run `weft acl "
        f"token update {accessor} --description {quote(MADE_BY_SHARE_DIR)}` instead",
        *map(run_doctor_on, nodes[:SHOWN_MAX]),
        remedies.run_as_operator(f"acl token delete {quote(accessor)}"),
    )


def check_orphans(holdings: Holdings, remedies: Remedies) -> Iterator[DoctorFinding]:
    """Yields a note for each token in `holdings`, naming its credentials and sessions that still work.

    `holdings` lists tokens that a peer has shared and that are no longer valid. The findings are only notes,
    because an instance is meant to outlive the login that has registered it.
    """
    for token in holdings["Tokens"]:
        accessor = token["AccessorID"]
        login = token.get("Login")
        held = [f"the credential of {credential}" for credential in token["Credentials"]]
        held += [f"session {session}" for session in token["Sessions"]]
        if not held:  # its instances belong to their machines
            continue
        whose = f" of {login['Subject']}" if login else ""
        text = f"the shared token {accessor}{whose} no longer works here, but these do: {format_names(held)}"
        yield note(
            f"{text}; end them if they should not",
            remedies.run_as_operator(f"acl token delete {quote(accessor)} --everything"),
        )
