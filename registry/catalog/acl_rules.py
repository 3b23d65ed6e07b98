"""The watch key, write modes and name rules that the ACL tables share."""

import re
from collections.abc import Iterable
from enum import Enum

from weft.pb.catalog.v1 import acl_pb2

from ..acl import limits
from ..errors import Conflict, NotFound
from .draft import Draft
from .rules import refuse_unless
from .state import WatchKey
from .table import Table

WATCH_ACL: WatchKey = ("acl",)

_NAME = re.compile(rf"[A-Za-z0-9\-_]{{1,{limits.NAME_CHARS_MAX}}}")
_DATACENTER = re.compile(r"[A-Za-z0-9._\-]{1,128}")


class Mode(Enum):
    """The precondition of an ACL write. CREATE requires that the row is new, and UPDATE that it exists."""

    ANY = acl_pb2.SetAcl.MODE_UNSPECIFIED
    CREATE = acl_pb2.SetAcl.MODE_CREATE
    UPDATE = acl_pb2.SetAcl.MODE_UPDATE


def acl_watch_keys(row: object) -> tuple[WatchKey]:
    return (WATCH_ACL,)


def put_by_mode[R](draft: Draft, table: Table[R], row: R, mode: int) -> None:
    exists = table.key(row) in draft.state[table]
    if exists and mode == Mode.CREATE.value:
        raise Conflict(f"{type(row).__name__} already exists")
    if not exists and mode == Mode.UPDATE.value:
        raise NotFound(f"{type(row).__name__} does not exist")
    draft.put(table, row, force=True)


def validate_acl_name(field: str, value: str) -> None:
    refuse_unless(
        _NAME.fullmatch(value),
        f"{field} {value[:64]!r}: use 1 to {limits.NAME_CHARS_MAX} letters, digits, '-' and '_'",
    )


def validate_datacenters(field: str, names: Iterable[str]) -> None:
    for name in names:
        refuse_unless(_DATACENTER.fullmatch(name), f"{field} {name[:64]!r}: is no name of a datacenter")
