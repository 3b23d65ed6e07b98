"""Rewrites an instance's addresses in a service lookup's answer, for `--mesh-discovery`. Sans-IO.

It replaces them in the tags, the metadata and the tagged addresses.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any, NamedTuple

_ANY_HOST = frozenset(("localhost", "127.0.0.1", "::1", "0.0.0.0", "::"))
_AUTHORITY = re.compile(
    r"(?P<scheme>(?<![\w+.-])[A-Za-z][\w+.-]*://)?(?<![\w.:-])"
    r"(?P<host>\[[0-9A-Fa-f:.]+\]|[\w.-]+)(?::(?P<port>[0-9]{1,5})(?![\w.]))?(?![\w:@-])"
)
_PORT = re.compile(r"(:?)([1-9][0-9]{0,4})")
_PORT_OF_SCHEME = {"http://": 80, "ws://": 80, "https://": 443, "wss://": 443}
_HOST_OR_PORT = re.compile("host|address|addr|ip$|port")
_WORD = re.compile("[A-Z]?[a-z]+|[A-Z]+(?![a-z])")  # of a key such as `gRPC_port` or `grpcPort`
_NO_PORT = re.compile(
    "(un)?(sup|re|ex|im|trans|pass|air|view|tele|op)port(?!.*port)|port(al|ab|ion|fol|rait)"
)
# grpc-spring, Spring Boot Admin and Traefik dial these ports at the row's host.
_DIALLED_KEY = re.compile(r"grpc.port|management.port|.*\.loadbalancer\.server\.port", re.IGNORECASE)
_OF_THE_MACHINE = ("lan", "wan")  # how these tagged addresses begin


class Move(NamedTuple):
    """Where an instance is, and where the application finds it in the mesh."""

    old_hosts: Collection[str]  # in lower case
    host: str
    ports: Mapping[int, int]  # by the declared port
    port_names: Collection[str]
    closed_port: int  # it resets each connection
    node: str  # its name, in lower case

    def is_own(self, host: str) -> bool:
        host = host.strip("[]").lower()
        return host in self.old_hosts or host in _ANY_HOST or host == self.node


class _Pairs:
    """A row's metadata, or its tags of the form `key=value`."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = values

    def partners(self, key: str) -> list[str]:
        """The values of the keys that differ only in their word for host or port."""
        return [self._values[other] for other in self._keys_by_stem.get(_stem(key), ()) if other != key]

    @cached_property
    def _keys_by_stem(self) -> Mapping[str, list[str]]:
        keys = defaultdict[str, list[str]](list)
        for key in self._values:
            if _HOST_OR_PORT.search(key.lower()):
                keys[_stem(key)].append(key)
        return keys


def moved_meta(meta: Mapping[str, str], move: Move) -> dict[str, str]:
    pairs = _Pairs(meta)
    return {key: _moved_value(key, value, pairs, move) for key, value in meta.items()}


def moved_tags(tags: Collection[str], move: Move) -> list[str]:
    """A tag such as `gRPC_port=9090` counts as metadata."""
    parts = [tag.partition("=") for tag in tags]
    pairs = _Pairs({key: value for key, equals, value in parts if equals})
    return [
        _moved_text(key, move) + equals + _moved_value(key, value, pairs, move)
        for key, equals, value in parts
    ]


def moved_tagged(tagged: Mapping[str, Mapping[str, Any]], move: Move) -> dict[str, Mapping[str, Any]]:
    return {tag: _moved_tagged_address(tag, at, move) for tag, at in tagged.items()}


def undeclared_keys(tags: Collection[str], meta: Mapping[str, str], ports: Collection[int]) -> list[str]:
    """Returns the keys whose ports get the closed one."""
    pairs = [*meta.items(), *(tag.partition("=")[::2] for tag in tags)]
    dialled = ((key, _port_in(value)) for key, value in pairs if _DIALLED_KEY.fullmatch(key))
    return [key for key, port in dialled if port and port not in ports]


def _moved_tagged_address(tag: str, at: Mapping[str, Any], move: Move) -> Mapping[str, Any]:
    address = at["Address"]
    port = at["Port"]
    if (text := _moved_text(address, move)) != address:
        return {**at, "Address": text, "Port": move.ports.get(port, port)}
    is_own = move.is_own(address) or (tag.startswith(_OF_THE_MACHINE) and "/" not in address)
    if is_own and (port in move.ports or not port):
        return {**at, "Address": move.host, "Port": port and move.ports[port]}
    return at


def _moved_value(key: str, value: str, pairs: _Pairs, move: Move) -> str:
    """A host and a port under two keys, such as `db_host` and `db_port`, move together or not at all."""
    if value.lower() in move.old_hosts:
        ports = map(_port_in, pairs.partners(key))
        return move.host if all(port in move.ports for port in ports if port) else value
    if not (port := _port_in(value)):
        return _moved_text(value, move)
    if port in move.ports and (_names_a_port(key) or key in move.port_names or value[0] == ":"):
        if all(_port_in(partner) or move.is_own(partner) for partner in pairs.partners(key)):
            return value.replace(str(port), str(move.ports[port]))
    elif _DIALLED_KEY.fullmatch(key):
        return str(
            move.closed_port
        )  # or else the client would call whatever has that port on its own machine
    return value


def _names_a_port(key: str) -> bool:
    words = (word.lower() for word in _WORD.findall(key))
    return any("port" in word and not _NO_PORT.match(word) for word in words)


def _stem(key: str) -> str:
    return _HOST_OR_PORT.sub("*", key.lower())


def _port_in(value: str) -> int:
    found = _PORT.fullmatch(value)
    return int(found[2]) if found else 0


def _moved_text(text: str, move: Move) -> str:
    def moved(found: re.Match[str]) -> str:
        scheme = found["scheme"] or ""
        port = int(found["port"] or _PORT_OF_SCHEME.get(scheme.lower(), 0))
        if port and port in move.ports and move.is_own(found["host"]):
            return f"{scheme}{move.host}:{move.ports[port]}"
        return found[0]

    return _AUTHORITY.sub(moved, text) if ":" in text else text
