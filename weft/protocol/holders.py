"""The response to a token's deletion lists the credentials that the token had obtained. Sans-IO.

The body must stay Consul's `true`, so headers carry the list.
"""

from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple
from urllib.parse import quote, unquote

COUNT = "X-Weft-Credentials"
NAMES = "X-Weft-Credential-Holders"
UNLINKED = "X-Weft-Unlinked-Credentials"
REGISTRANT_HEADER = "X-Weft-Registrant"  # tells an agent that the servers have recorded an instance's token
NAMES_BYTES_MAX = 2048  # a reverse proxy may allow only 4 KiB for all headers


class Holders(NamedTuple):
    """The instances that got their credentials with one token. `names` may list fewer than `total`.
    `unlinked` counts the credentials whose token is unknown."""

    total: int
    names: Sequence[str]
    unlinked: int


def to_headers(names: Sequence[str], unlinked: int) -> dict[str, str]:
    encoded = [quote(name) for name in names[:NAMES_BYTES_MAX]]
    fitting = sum(size <= NAMES_BYTES_MAX for size in accumulate(len(name) + 1 for name in encoded))
    return {COUNT: str(len(names)), NAMES: ",".join(encoded[:fitting]), UNLINKED: str(unlinked)}


def from_headers(headers: Mapping[str, str]) -> Holders | None:
    """Parses the response headers that list which instances got credentials with a deleted token.

    Returns None if the server did not send these headers.
    """
    total = headers.get(COUNT, "")
    unlinked = headers.get(UNLINKED, "")
    if not (total.isdecimal() and unlinked.isdecimal()):
        return None
    return Holders(
        int(total), [unquote(name) for name in headers.get(NAMES, "").split(",") if name], int(unlinked)
    )


def refusal_of_deletion(accessor: str, obtained: list[str], agent: str) -> tuple[list[str], list[str], str]:
    """Returns the findings, the facts of their id and another way, for a token's deletion that ends these."""
    findings = [f"this stops all updates from the agent of {agent}"] if agent else []
    findings += (f"this revokes {name}" for name in obtained)
    other_way = "After a leak, add --revoke-credentials. To delete only the token, add --keep-credentials"
    if agent:
        other_way = f"To remove the machine, run: weft operator remove-agent {agent}"
    return findings, [accessor, *obtained], other_way
