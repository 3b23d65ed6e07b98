"""`/v1/internal/dns`: agents forward a DNS query in `?dns=`, encoded as in RFC 8484, 4.1.

`?agent-node=` names the asking node. The agent queries recursors itself.
"""

import base64
import binascii
from typing import Annotated, Literal

from weft.answers.marks import Media

from ...dns.limits import QUESTION_BYTES_MAX
from ...dns.message import Transport
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import INTERNAL, Sees
from ..http.permission import PER_ROW
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import Outage

MESSAGE_TYPE = "application/dns-message"  # RFC 8484, 6
ROUTES = Routes("agent")
_DNS = parameters.text("dns", "The query in base64url.", is_needed=True)
_TRANSPORT = parameters.Parameter(
    "transport", "With `udp`, the answer fits a datagram.", Literal["tcp", "udp"], Query.text
)


@ROUTES.add(
    "GET /v1/internal/dns",
    PER_ROW,
    Annotated[bytes, Media(MESSAGE_TYPE)],
    Sees("records with `service:read` and `node:read`"),
    _DNS,
    _TRANSPORT,
    INTERNAL,
    outage=Outage.UNGATED,
)
async def resolve_query(call: Call) -> Reply:
    """Answer a DNS query for an agent."""
    wire = _decode_query(_DNS.of(call.query))
    transport = Transport.UDP if _TRANSPORT.of(call.query) == "udp" else Transport.TCP
    response = call.parts.server.dns.resolve(wire, transport, call.caller, call.node)
    if not isinstance(response, bytes):
        raise BadRequest("Invalid dns: the DNS message is not a query")
    return Reply(200, response, MESSAGE_TYPE)


def _decode_query(text: str) -> bytes:
    """Decodes base64url without padding (RFC 8484). Raises BadRequest."""
    if not text or len(text) > QUESTION_BYTES_MAX * 2:
        raise BadRequest("Invalid dns: must be one base64url-encoded DNS query")
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), altchars="-_", validate=True)
    except binascii.Error, ValueError:
        raise BadRequest("Invalid dns: must be one base64url-encoded DNS query") from None
