"""Resources that many proxies share, made once for each content of the tables that they are made of.

A mesh-wide change reaches every proxy at once. What it makes them hear is the same for all (bundles,
revocations) or for all of a service (intentions, endpoints), so it is compiled, hashed and encoded once.
Tables are immutable: the same table is the same content, and identity of all inputs is the whole key.
"""

import hashlib
from collections.abc import Callable
from operator import is_
from typing import TypeVar, cast

from weft.pb.mesh.v1 import mesh_pb2 as pb

RESOURCES_MAX = 262_144  # then all are forgotten. Subscriptions hold them anyway: an entry adds 300 bytes

_VERSION_CHARS = 16  # 64 bits of SHA-256: versions of one resource are compared, not versions of all

T = TypeVar("T")
_Inputs = tuple[object, ...]


class Memo:
    """Name and subject -> a resource or a step towards one, and what it was made of."""

    def __init__(self) -> None:
        self._made: dict[tuple[str, str], tuple[_Inputs, object]] = {}

    def get(self, name: str, of: str, inputs: _Inputs, make: Callable[[], T]) -> T:
        """What `make` gives for these inputs, which are all that it reads. `of` tells apart resources of
        one name. Whoever gets a resource must not change it."""
        known = self._made.get((name, of))
        if known is not None and len(known[0]) == len(inputs) and all(map(is_, known[0], inputs)):
            return cast(T, known[1])
        if len(self._made) >= RESOURCES_MAX:
            self._made.clear()
        made = make()
        self._made[name, of] = (inputs, made)
        return made

    def resource(self, name: str, of: str, inputs: _Inputs, make: Callable[[], pb.Resource]) -> pb.Resource:
        """As `get`, and gives the resource its name and version."""
        return self.get(name, of, inputs, lambda: named(name, make()))

    def size(self, resource: pb.Resource) -> int:
        """In bytes. Protobuf encodes a message to find them."""
        return self.get("size", resource.name, (resource,), resource.ByteSize)


def named(name: str, body: pb.Resource) -> pb.Resource:
    body.name = name
    digest = hashlib.sha256(body.SerializeToString(deterministic=True))
    body.version = digest.hexdigest()[:_VERSION_CHARS]
    return body
