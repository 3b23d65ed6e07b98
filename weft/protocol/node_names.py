"""The one conversion of a host name into a node's name. Sans-IO.

A joined agent's name is that of its ACL node identity, which allows only lower-case letters, digits, `-` and
`_`, with a letter or digit at each end. A name of that form converts to itself.
"""

import re
from collections.abc import Collection

_FORBIDDEN = re.compile(r"[^A-Za-z0-9_-]")
_FALLBACK = "node"  # for a name without a letter or digit


def default_node_name(host: str) -> str:
    """The name of a server, or of an agent that has not joined. It keeps its case, as ACL rules do."""
    return _FORBIDDEN.sub("-", host).strip("-") or _FALLBACK


def to_node_name(name: str) -> str:
    """Converts `WEB01` to `web01`, and `vm2.corp.example.` to `vm2-corp-example`."""
    return _convert(name).strip("-_") or _FALLBACK


def to_node_prefix(prefix: str) -> str:
    """Converts the beginning of host names to that of their nodes' names: `WEB.` to `web-`.

    Only "" gives "", which matches every name.
    """
    return _convert(prefix).lstrip("-_") or prefix


def find_node(name: str, nodes: Collection[str]) -> str:
    """Returns the one of `nodes` that a user means by `name`, or `name` itself if that is none or unclear.

    `nodes` are converted too, because a server may have a name such as `WEB01`.
    """
    if name in nodes:
        return name
    wanted = to_node_name(name)
    matches = [node for node in nodes if to_node_name(node) == wanted]
    return matches[0] if len(matches) == 1 else name


def is_same_host(first: str, second: str) -> bool:
    return first.lower().removesuffix(".") == second.lower().removesuffix(".")


def _convert(text: str) -> str:
    return _FORBIDDEN.sub("-", text).lower()
