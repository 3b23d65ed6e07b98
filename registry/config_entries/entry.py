"""The base class of all config entries."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar

from .affects import NO_PROXY
from .errors import InvalidEntry
from .fields import read_only, tenancy, text, text_map

META_PAIRS_MAX = 64  # the same limit as for services


def _check_meta_key(key: str, value: str, path: str) -> None:
    if not key or not key.isprintable():
        raise InvalidEntry(path, "has a key that is empty or not printable")


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One config entry. Entries compare by content."""

    KIND: ClassVar[str] = ""
    ONLY_NAME: ClassVar[str] = ""  # the fixed name, if the kind has one entry for the whole mesh
    IS_OF_SERVICE: ClassVar[bool] = False  # whether Name is the service whose proxies or callers it affects
    IS_TASK: ClassVar[bool] = False  # each write starts it again, so no folder or export holds it

    kind: Annotated[str, NO_PROXY] = text("Kind", "The kind.")
    name: Annotated[str, NO_PROXY] = text("Name", "The service's name, or the kind's fixed name.")
    meta: Annotated[Mapping[str, str], NO_PROXY] = text_map(
        "Meta", "Notes for people and programs.", check=_check_meta_key, maximum=META_PAIRS_MAX
    )
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")
    create_index: None = read_only("CreateIndex", "Ignored in writes.")
    modify_index: None = read_only("ModifyIndex", "Ignored in writes.")
    hash: None = read_only("Hash", "Ignored in writes.")
