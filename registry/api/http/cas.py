"""`?cas=` on the routes that answer a mismatch with 409. Those of Consul answer `false` instead."""

from ...catalog.conditions import AnyTable, row_index
from ...errors import Changed
from ...replica.attempts import rely_on
from .errors import BadRequest, CasInvalid
from .handling import Call
from .parameters import Parameter, Unsigned
from .query import Query


def _read_index(query: Query, name: str) -> int | None:
    try:
        return query.unsigned(name)
    except CasInvalid:
        raise BadRequest("Invalid cas: must be the object's ModifyIndex") from None


CAS = Parameter(
    "cas", "Write only if this is the `ModifyIndex`. Otherwise the answer is 409.", Unsigned, _read_index
)


def require_index(call: Call, what: str, index: int) -> None:
    """Raises Changed if `?cas=` is given, and is not `index`. An object that does not exist has index 0."""
    expected = CAS.of(call.query)
    if expected not in (None, index):
        raise Changed(
            f"somebody has changed the {what} meanwhile: its ModifyIndex is {index}, not {expected}; "
            "read it again"
        )


def apply_cas(call: Call, what: str, table: AnyTable, *key: str) -> None:
    """With `?cas=`, lets the write take effect only while the row has that index. Raises Changed."""
    if CAS.is_in(call.query):
        rely_on(table, *key)
        require_index(call, what, row_index(call.parts.log.view(), table, *key))
