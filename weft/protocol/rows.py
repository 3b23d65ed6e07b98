"""The catalog entries ("rows") found by `--mesh-discovery`, and their loopback addresses. Sans-IO.

Each row has a host of its own in 127.0.0.0/8. All rows share a few listeners: the n-th listener leads to a
row's n-th port. So no socket depends on the number of rows.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

LISTENER_HOST = "0.0.0.0"
UNLIKE_ANY = 0  # the likeness of a row for which no instance may stand in


class Row(NamedTuple):
    service: str  # the upstream: `orders` or `orders@west`
    instance_key: str  # of the instance's sidecar
    ports: tuple[str, ...]  # their names, by listener; "" is the default port
    likeness: int

    @property
    def destination(self) -> tuple[str, str, tuple[str, ...]]:
        return self.service, self.instance_key, self.ports

    @classmethod
    def from_json(cls, fields: list[Any]) -> Row:
        service, instance_key, ports, likeness = fields
        return cls(service, instance_key, tuple(ports), likeness)


class Rows(NamedTuple):
    version: int = 0
    listener_ports: tuple[int, ...] = ()
    by_host: Mapping[str, Row] = {}

    @classmethod
    def from_json(cls, fields: list[Any]) -> Rows:
        version, listener_ports, by_host = fields
        return cls(
            version, tuple(listener_ports), {host: Row.from_json(row) for host, row in by_host.items()}
        )


NO_ROWS = Rows()


class Readiness(NamedTuple):
    """What a sidecar says of its listeners' ports, and of the hosts that it was asked about."""

    bound: Sequence[int] = ()
    taken: Sequence[int] = ()  # it has failed to bind them
    unrouted: Sequence[str] = ()  # it lacks their upstreams
    unknown: Sequence[str] = ()  # it has not learned yet that their instances are healthy


def likeness_of(tags: Iterable[str], meta: Mapping[str, str], port_names: Mapping[int, str] = {}) -> int:
    """Returns a number that is equal for rows with the same tags and metadata, in any order.

    The number of one of the row's own ports counts as that port's name, since each instance may have another.
    """
    names = {str(number): f"\0{name}" for number, name in port_names.items()}

    def general(text: str) -> str:
        key, equals, value = text.rpartition("=")
        return key + equals + names.get(value, value)

    pairs = ((key, general(value)) for key, value in meta.items())
    text = json.dumps([sorted(set(map(general, tags))), sorted(pairs)])
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big") >> 1
