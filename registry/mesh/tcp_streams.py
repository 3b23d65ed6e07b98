"""What the proxies of a service do with a TCP stream, by its config entries and intentions."""

from enum import Enum, auto

from weft.proxy_rules.filters import has_l7_rules

from ..catalog.state import State
from ..discovery_chain.compile import TCP
from ..intentions.match import intentions_to
from .inbound import compile_rule, port_rules
from .ports import default_port_of, ports_of, protocol_of


class Streams(Enum):
    """How a port treats a TCP stream: it refuses it, strips reserved headers, or passes it uninspected."""

    REFUSED = auto()
    CLEANED = auto()  # the reserved headers are removed, if the stream carries HTTP
    UNREAD = auto()


def streams_at(state: State, service: str, port: str) -> Streams:
    """Returns how the service's proxies treat a TCP stream to `port`. The port "" is the default port."""
    protocol = protocol_of(state, service, port)
    name = port or default_port_of(ports_of(state, service))
    if protocol not in ("", TCP) or has_http_rules(state, service, name):
        return Streams.REFUSED
    return Streams.UNREAD if protocol else Streams.CLEANED


def has_http_rules(state: State, service: str, port: str) -> bool:
    """Whether an authoriser, a JWT requirement or a permission reads the requests to the port."""
    rows = (row for row in intentions_to(state, service) if row.permissions_json)
    has_permissions = any(compile_rule(state, row, port).permissions for row in rows)
    return has_permissions or has_l7_rules(port_rules(state, service, port))
