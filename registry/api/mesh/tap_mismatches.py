"""Why the filter of a tap cannot match, so that its reader does not take silence for health."""

from collections.abc import Iterator

from weft.protocol.peers import split_qualified
from weft.protocol.tap_query import TapFilter

from ...acl.authorizer import Authorizer
from ...catalog.imported import read_qualified
from ...catalog.state import State
from ...changes.scope import chain_of
from ..http import can_read


def find_mismatches(state: State, may: Authorizer, service: str, wanted: TapFilter) -> Iterator[str]:
    """Yields a sentence for each part of the filter that no request of `service` can meet."""
    if wanted.path_prefix and not wanted.path_prefix.startswith(("/", "*")):
        yield "no request can match, because a path begins with a slash"
    if "?" in wanted.path_prefix:
        yield "no request can match, because a tap does not see the query of a path"
    if wanted.direction == "outbound":
        if wanted.source not in ("", service):
            yield f"no request can match, because the caller of an outbound request is {service} itself"
        return
    is_our_name = wanted.source[:1].isalnum() and not split_qualified(wanted.source)[1]
    if is_our_name and not read_qualified(state, wanted.source).rows:
        yield f"no service named {wanted.source} is registered, so it makes no requests"
    if (
        wanted.path_prefix
        and can_read.service_name(may, service)
        and chain_of(state, service).protocol == "tcp"
    ):
        yield f"the protocol of {service} is tcp, and a TCP connection has no path to match"
