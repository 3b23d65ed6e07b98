"""The data of the intention matrix. It has no ids, which would make up most of the compressed response."""

from ...acl.access import Access
from ...intentions.match import list_all
from .. import read_rights
from ..handling import Answer, ReadRequest, answer
from ..views import intention

_FIELDS = ("SourceName", "SourcePeer", "DestinationName", "Action", "Description", "Precedence", "UpdatedAt")


def summaries(reading: ReadRequest) -> Answer:
    """Lists the readable intentions in short, with the default policy.

    `Default` is null for a token that may read no intention. `MayCreate` says whether it may write any.
    """
    found, may = list_all(reading.state), reading.caller.may
    rows = map(intention, reading.read_filter.keep(found.rows, read_rights.intention))
    default = "allow" if reading.parts.default_allow else "deny"
    body = {
        "Default": default if may.allows_any_intention(Access.READ) else None,
        "MayCreate": may.allows_any_intention(Access.WRITE),
        "Intentions": [{name: row[name] for name in _FIELDS if name in row} for row in rows],
    }
    return answer(found, body)
