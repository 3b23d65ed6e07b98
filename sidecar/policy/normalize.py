"""Prepares a request head for authorisation: collects all its fields and normalises its path. Sans-IO."""

from collections.abc import Container, Iterable

from ..config.admission import PathPolicy
from ..h2.block import Block, Field, Head, NeverIndexed
from ..h2.fields import request_head, trailers_head
from .header_edits import with_path, without_names
from .paths import normalize_path, without_parameters


def normalize_head(head: Head, policy: PathPolicy, *, strict: bool) -> Head:
    """Returns the head with its path normalised. Raises AmbiguousPath. For `strict`, see `normalize_path`."""
    path = normalize_path(head.path, policy, strict)
    if path == head.path:
        return head
    return request_head(with_path(head.fields, path))


def path_variants(head: Head) -> tuple[Head, ...]:
    """Returns the request with and without its `;` path parameters. Path matchers must check both forms."""
    path = without_parameters(head.path)
    return (head,) if path == head.path else (head, request_head(with_path(head.fields, path)))


def without_fields(block: Block, names: Container[bytes]) -> Block:
    fields = without_names(block.head.fields, names)
    return Block(trailers_head(fields), block.extra.without(names.__contains__))


def full_head(block: Block) -> Head:
    """Returns a head with all fields of the request, including those set aside in `block.extra`.
    The decoder sets aside fields that the configuration does not read, but a newer one may read them."""
    fields = with_path(block.head.fields, block.path())
    return request_head((*fields, *((literal.name, literal.value()) for literal in block.extra)))


def move_to_head(block: Block, names: Container[bytes] = ()) -> Block:
    """Returns `block` with the whole path and the fields in `names` moved from `extra` into `head`.

    The moved fields are marked as never indexed for HPACK, since one may hold a token.
    """
    moved = (
        NeverIndexed((literal.name, literal.value())) for literal in block.extra if literal.name in names
    )
    extra = block.extra.without(names.__contains__)
    extra.path = b""
    return Block(request_head((*with_path(block.head.fields, block.path()), *moved)), extra)


def has_underscore(fields: Iterable[Field]) -> bool:
    return any(b"_" in name for name, _ in fields)
