"""The parameters and rights that several routes of the catalog share."""

import re
from dataclasses import replace

from ...filter.fields import Struct
from ..http import parameters
from ..http.declare import Option
from ..http.errors import BadRequest
from ..http.operation import Sees
from ..http.query import Query
from ..http.route import PeerScope


def _read_pairs(query: Query, name: str) -> dict[str, str]:
    pairs = (text.partition(":") for text in query.all(name))
    return {key: value for key, _, value in pairs}


def _read_digest(query: Query, name: str) -> bytes:
    text = query.text(name)
    if not re.fullmatch("([0-9a-f]{64})?", text):
        raise BadRequest(f"Invalid {name}: the parameter must be the hex digest of a credential")
    return bytes.fromhex(text)


NODE = parameters.text("node", "The node's name.")
SERVICE = parameters.text("service", "The service's name.")
CREDENTIAL = parameters.flag("credential", "Also create the instance's credential. It cannot be read again.")
HOLDS = parameters.Parameter(
    "holds",
    "For supervisors. The digest of the instance's credential, which then belongs to this token.",
    str,
    _read_digest,
)
NEAR = parameters.text("near", "Sort by the distance from this node. `_agent` is the node that is asked.")
NODE_META = parameters.Parameter(
    "node-meta", "Only nodes with this `KEY:VALUE`. All must match.", list[str], _read_pairs
)
ONLY_PASSING = parameters.boolean("passing", "Only instances whose checks all pass, and no jobs of Weft.")
TAG = parameters.texts("tag", "Only instances with this tag. All must match.")
SEES_NODES = Sees("nodes with `node:read`")
SEES_INSTANCES = Sees("instances with `service:read` and `node:read`")
OF_SERVICE = (SEES_INSTANCES, SERVICE, TAG, NODE_META, NEAR)


def listing(filters: Struct, scope: PeerScope) -> Option:
    """Marks a read that is cached, and takes `?filter=` and `?peer=`."""
    return lambda route: replace(route, is_cached=True, filters=filters, peer_scope=scope)
