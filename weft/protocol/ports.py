"""The named ports of a service, as the registry, proxies and commands spell them. Sans-IO."""

import re

PORTS_MAX = 16  # per instance; a caller keeps separate connections for each port
ANY_PORT = "*"  # in an intention's permission
NAME_HINT = "begin a port's name with a letter, and use up to 63 letters, digits, - and _"
is_port_name = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,62}").fullmatch

_H2 = "h2"
_NAMED = "weft~"


def with_port(name: str, port: str) -> str:
    """Appends a port name to `name`, as in `orders:grpc` or `orders@west:grpc`.

    The port "" is the default port, and adds nothing.
    """
    return f"{name}:{port}" if port else name


def split_port(text: str) -> tuple[str, str]:
    """Splits an upstream's name or a target's id at the colon, into (name, port name).

    The port name is "" for the default port. Neither kind of text contains another colon.
    """
    name, _, port = text.partition(":")
    return name, port


def without_port(text: str) -> str:
    return split_port(text)[0]


def port_to_alpn(port: str) -> str:
    """Returns the only ALPN protocol that a caller offers to reach the named port ("" for the default).

    A proxy that lacks the port selects no protocol, so the caller learns of that before it sends a byte. Mesh
    gateways pass the offer on unread.
    """
    return _NAMED + port if port else _H2


def alpn_to_port(alpn: str | None) -> str:
    return alpn.removeprefix(_NAMED) if alpn and alpn.startswith(_NAMED) else ""
