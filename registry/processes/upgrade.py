"""Warns of stored deny permissions that have become looser since an older version stored them.

There, an inverted condition on a header's value also matched requests without the header. A permission is
unaffected if an adjacent deny matches the missing header explicitly.
"""

from collections.abc import Iterator, Sequence

import structlog

from weft.answers import Json

from ..catalog.state import State
from ..catalog.tables.intentions import INTENTIONS
from ..config_entries.schema import to_document

log = structlog.get_logger(__name__)

SHOWN_MAX = 20  # the most permissions that the warning lists


def log_changed_rules(state: State) -> None:
    permissions = [
        f"{row.source} -> {row.destination}: Permissions[{at}], {header}"
        for row in state[INTENTIONS].values()
        if row.permissions_json
        for at, header in _loosened_denies([to_document(permission) for permission in row.permissions])
    ]
    if permissions:
        log.warning(
            "deny permissions with Invert now allow requests without the header",
            permissions=permissions[:SHOWN_MAX],
            more=max(0, len(permissions) - SHOWN_MAX),
            remedy="beside each, add the same deny with Present and Invert for that header",
        )


def _loosened_denies(permissions: Sequence[Json]) -> Iterator[tuple[int, str]]:
    """Yields the position of each such permission, and the name of its header."""
    denies = {at: row.get("HTTP") or {} for at, row in enumerate(permissions) if row.get("Action") == "deny"}
    for at, rules in denies.items():
        neighbours = denies.get(at - 1), denies.get(at + 1)
        headers = list(rules.get("Header") or ())
        for place, header in enumerate(headers):
            if header.get("Invert") and not header.get("Present"):
                missing = {"Name": header["Name"], "Present": True, "Invert": True}
                if {**rules, "Header": [*headers[:place], missing, *headers[place + 1 :]]} not in neighbours:
                    yield at, header["Name"]
