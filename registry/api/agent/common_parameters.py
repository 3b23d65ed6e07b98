"""The parameters and facts that several routes of `/v1/agent/*` share."""

from weft.kernel import codes

from ..http import parameters
from ..http.errors import BadRequest
from ..http.operation import WARNS, Header, Rights
from ..http.query import Query


def _read_enable(query: Query, name: str) -> bool:
    """Raises BadRequest, with the same messages as Consul."""
    if not query.text(name):
        raise BadRequest("Missing value for enable")
    try:
        return query.boolean(name)
    except BadRequest:
        raise BadRequest(f'Invalid value for enable: "{query.text(name)[:50]}"') from None


ID = parameters.text("id", "The id of the instance or check.")
ENABLE = parameters.Parameter(
    "enable", "Whether maintenance begins or ends.", bool, _read_enable, is_needed=True
)
REASON = parameters.text("reason", "The notes of the maintenance check.")
READS_SERVICE = Rights("`service:read` on the service")
MAY_BE_UNSAVED = (WARNS, Header(codes.HEADER))
