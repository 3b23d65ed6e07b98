"""Caches the resources that many proxies share.

All proxies get the same bundles and revocations, and a service's proxies get the same intentions and
endpoints. So a mesh-wide change is compiled, hashed and encoded once. Tables are immutable, so the cache
compares its inputs by identity.
"""

import hashlib
from collections.abc import Callable, Hashable
from operator import is_
from typing import cast

from weft.pb.mesh.v1 import mesh_pb2 as pb

# The cache is cleared at this many items. Each costs only 300 bytes: subscriptions hold the resources anyway.
RESOURCES_MAX = 262_144

_VERSION_CHARS = 16  # 64 bits of SHA-256 suffice, because only versions of the same resource are compared

_Inputs = tuple[object, ...]


class Memo:
    def __init__(self) -> None:
        self._cache: dict[tuple[str, Hashable], tuple[_Inputs, object]] = {}

    def get[T](self, name: str, of: Hashable, inputs: _Inputs, make: Callable[[], T]) -> T:
        """Returns `make()`, cached under the key (`name`, `of`) until one of `inputs` is replaced.
        `make` may read only `inputs`. The caller must not change the result."""
        cached = self._cache.get((name, of))
        if (
            cached is not None
            and len(cached[0]) == len(inputs)
            and all(map(is_, cached[0], inputs, strict=False))
        ):
            return cast(T, cached[1])
        if len(self._cache) >= RESOURCES_MAX:
            self._cache.clear()
        result = make()
        self._cache[name, of] = (inputs, result)
        return result

    def resource(
        self, name: str, of: Hashable, inputs: _Inputs, make: Callable[[], pb.Resource]
    ) -> pb.Resource:
        """Like `get`, but also sets the resource's name and version."""
        return self.get(name, of, inputs, lambda: versioned_resource(name, make()))

    def size(self, resource: pb.Resource) -> int:
        """Returns the resource's size in bytes. Cached, because protobuf encodes a message to measure it."""
        return self.get("size", resource.name, (resource,), resource.ByteSize)


def versioned_resource(name: str, body: pb.Resource) -> pb.Resource:
    body.name = name
    digest = hashlib.sha256(body.SerializeToString(deterministic=True))
    body.version = digest.hexdigest()[:_VERSION_CHARS]
    return body
