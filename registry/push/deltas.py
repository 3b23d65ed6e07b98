"""Serialises deltas, and encodes each resource only once for all sidecars.

A protobuf message is the concatenation of its fields in any order (protobuf encoding, "Message Structure"),
so each delta copies the cached bytes. With 1,000 revocations a delta takes 14 us instead of 355 us.
"""

from collections.abc import Mapping

from msgspec import Struct

from weft.mesh_client.patches import items_of, make_patch
from weft.pb.mesh.v1.mesh_pb2 import Delta, Resource

ENCODED_BYTES_MAX = 64 * 1024 * 1024  # the cache is cleared at this size, four times the largest message
_ITEM_BYTES = 50  # Python's overhead for each cached piece


class OutgoingDelta(Struct, frozen=True):
    """A Delta before encoding. Its resources are shared and must not change. `bases` has the versions that
    the proxy holds of the upserts that may go as patches."""

    nonce: int
    index: int
    upserts: tuple[Resource, ...]
    removed: tuple[str, ...]
    bases: Mapping[str, Resource] = {}
    called: int | None = None
    heartbeat_ms: int = 0
    servers: tuple[str, ...] = ()
    server_roots_pem: str = ""


class DeltaEncoder:
    """Caches encoded resources and patches by name and versions, which together determine the content."""

    def __init__(self) -> None:
        self._encoded: dict[tuple[str, str, str], bytes] = {}
        self._items: dict[tuple[str, str], list[bytes]] = {}
        self._bytes = 0

    def __call__(self, delta: OutgoingDelta) -> bytes:
        if self._bytes > ENCODED_BYTES_MAX:
            self._encoded = {}
            self._items = {}
            self._bytes = 0
        head = Delta(nonce=delta.nonce, index=delta.index, removed=delta.removed, called=delta.called)
        head.heartbeat_ms = delta.heartbeat_ms
        if delta.servers:
            head.servers.extend(delta.servers)
        if delta.server_roots_pem:
            head.server_roots_pem = delta.server_roots_pem
        parts = [head.SerializeToString()]
        parts += [self._encode_upsert(upsert, delta.bases.get(upsert.name)) for upsert in delta.upserts]
        return b"".join(parts)

    def _encode_upsert(self, new: Resource, old: Resource | None) -> bytes:
        key = (new.name, new.version, old.version if old else "")
        encoded = self._encoded.get(key)
        if encoded is None:
            patch = None
            if old:
                patch = make_patch(old.version, self._encode_items(old), self._encode_items(new), new)
            encoded = (Delta(patches=[patch]) if patch else Delta(upserts=[new])).SerializeToString()
            self._encoded[key] = encoded
            self._bytes += len(encoded) + 5 * _ITEM_BYTES
        return encoded

    def _encode_items(self, resource: Resource) -> list[bytes]:
        key = resource.name, resource.version
        if key not in self._items:
            items = self._items[key] = [item.SerializeToString() for item in items_of(resource)]
            self._bytes += sum(map(len, items)) + _ITEM_BYTES * len(items)
        return self._items[key]
