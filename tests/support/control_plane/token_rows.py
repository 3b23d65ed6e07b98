"""Numbered ACL tokens in a catalog in memory."""

from typing import Any

from registry.acl.secrets import SealedSecret
from registry.catalog.acl_rules import Mode
from registry.catalog.cross_table.acl import set_acl
from registry.catalog.tables.acl_tokens import Token
from tests.support.control_plane.catalog import MemoryCatalog, stamp


def accessor(n: int) -> str:
    return f"00000000-0000-4000-8000-{n:012d}"


def token(n: int = 1, **fields: Any) -> Token:
    return Token(accessor(n), SealedSecret(bytes([n]) * 32, "key", b"n" * 12, b"sealed"), **fields)


def put(world: MemoryCatalog, *rows: Any, mode: Mode = Mode.ANY, time_ms: int = 1_000) -> None:
    world.do(set_acl(stamp(time_ms), rows, mode))
