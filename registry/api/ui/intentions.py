"""The data of the UI's intention matrix. It omits intention ids, which would dominate the compressed size."""

from collections.abc import Mapping

from weft.answers import Json

from ...acl.access import Access
from ...catalog.tables.changes import OWNERSHIPS
from ...catalog.tables.config_entries import read_config_entries, watch_config_entry
from ...catalog.tables.intentions import SERVICE_INTENTIONS, WILDCARD, Intention
from ...config_entries.service_intentions import DefaultIntention
from ...intentions.groups import WATCH_GROUPS, expand_groups
from ...intentions.match import WATCH_DEFAULTS, default_action, list_all
from ..connect.intention_view import render_intention
from ..http import can_read
from ..http.declare import Routes
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.operation import INTERNAL, Sees
from ..http.permission import PER_ROW

ROUTES = Routes("config")

_FIELDS = (
    *("SourceName", "SourcePeer", "SourceSamenessGroup", "DestinationName"),
    *("Action", "Description", "Precedence", "UpdatedAt"),
)


@ROUTES.add(
    "GET /v1/internal/ui/intention-summaries",
    PER_ROW,
    Json,
    Sees("those with `intention:read`"),
    INTERNAL,
    is_cached=True,
)
def summaries(reading: ReadRequest) -> ReadResult:
    """List intentions in short.

    `Default` is null for a token that may read no intention. `MayCreate` says whether it may write any.
    `Defaults` has the action of each default-intention entry.
    `OfMembers` has each source that a sameness group's intention decides about, as `Member`.
    `Owners` has, by destination, the owner of the folder that its intentions are applied from.
    """
    read = list_all(reading.state)
    may = reading.caller.may
    rows = reading.read_filter.filter(read.rows, can_read.intention)
    default = default_action(reading.state, WILDCARD, reading.parts.default_allow)
    own = (row.name for row in read_config_entries(reading.state, DefaultIntention.KIND).rows)
    body = {
        "Default": default if may.allows_any_intention(Access.READ) else None,
        "Defaults": {
            name: default_action(reading.state, name, False)
            for name in own
            if may.allows_intention(name, Access.READ)
        },
        "Owners": {
            row.name: row.owner
            for row in reading.state[OWNERSHIPS].prefix((SERVICE_INTENTIONS,))
            if may.allows_intention(row.name, Access.READ)
        },
        "MayCreate": may.allows_any_intention(Access.WRITE),
        "Intentions": list(map(_summary, rows)),
        "OfMembers": [
            _summary(row) | {"Member": source}
            for source, row in expand_groups(reading.state, rows)
            if row.source_group
        ],
    }
    owners = {watch_config_entry(SERVICE_INTENTIONS, row.destination) for row in rows}
    return read_result(
        reading.state.read(None, *read.keys, *sorted(owners), WATCH_GROUPS, WATCH_DEFAULTS), body
    )


def _summary(row: Intention) -> Json:
    shown: Mapping[str, object] = render_intention(row)
    return {name: shown[name] for name in _FIELDS if name in shown}
