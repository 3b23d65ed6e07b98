"""Patches turn one version of a list, such as endpoints or revocations, into another. Sans-IO."""

from collections.abc import Sequence
from typing import Any

from weft.pb.mesh.v1.mesh_pb2 import Patch, Resource

# The name prefixes of the resources with such a list.
PATCHED = ("endpoints/", "addresses/", "revocations", "intentions")


def items_of(resource: Resource) -> Any:
    if resource.HasField("intentions"):
        return resource.intentions.rules
    if resource.HasField("addresses"):
        return resource.addresses.rows
    return resource.endpoints.endpoints if resource.HasField("endpoints") else resource.revocations.leaves


def make_patch(base: str, old: Sequence[bytes], new: Sequence[bytes], resource: Resource) -> Patch | None:
    """Returns the patch that turns the version `base` of a resource into `resource`.

    `old` and `new` are the encoded list items of the two versions. Returns None if the whole resource is
    about as small, or if items have changed their order.
    """
    kept = set(old).intersection(new)
    if 2 * len(kept) <= len(new) or [item for item in old if item in kept] != [
        item for item in new if item in kept
    ]:
        return None
    patch = Patch(base_version=base, removed=[at for at, item in enumerate(old) if item not in kept])
    patch.inserted.extend(at for at, item in enumerate(new) if item not in kept)
    patch.resource.CopyFrom(resource)
    del items_of(patch.resource)[:]
    items_of(patch.resource).extend(items_of(resource)[at] for at in patch.inserted)
    return patch


def apply_patch(base: Resource, patch: Patch) -> Resource:
    """Returns a patched copy of `base`. Raises ValueError or IndexError if the patch does not fit it."""
    if base.version != patch.base_version:
        raise ValueError(f"{patch.resource.name} does not match the patch's base version")
    items = list(items_of(base))
    for at in reversed(patch.removed):
        del items[at]
    for at, item in zip(patch.inserted, items_of(patch.resource), strict=True):
        items.insert(at, item)
    result = Resource()
    result.CopyFrom(patch.resource)
    del items_of(result)[:]
    items_of(result).extend(items)
    return result
