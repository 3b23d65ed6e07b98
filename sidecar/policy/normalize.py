"""Sans-IO. Prepares a request head for the rules, with all its fields and a normalised path."""

from collections.abc import Container, Iterable

from ..config.admission import PathPolicy
from ..h2.block import Block, Field, Head
from ..h2.fields import request_head, trailers_head
from .header_edits import rewritten
from .paths import normalised, without_parameters


def read_once(head: Head, policy: PathPolicy, *, strict: bool) -> Head:
    """Returns the head to authorise and forward. Set `strict` if rules read paths. Raises AmbiguousPath."""
    path = normalised(head.path, policy, strict)
    if path == head.path:
        return head
    return request_head(rewritten(head.fields, path))


def readings(head: Head) -> tuple[Head, ...]:
    """The request with and without path parameters. A rule that reads the path must judge both."""
    path = without_parameters(head.path)
    return (head,) if path == head.path else (head, request_head(rewritten(head.fields, path)))


def without_fields(block: Block, names: Container[bytes]) -> Block:
    """Removes these fields from a block of trailers."""
    fields = tuple(it for it in block.head.fields if it[0] not in names)
    return Block(trailers_head(fields), block.extra.without(names.__contains__))


def as_sent(block: Block) -> Head:
    """Merges the extra fields into the head. The block may have been decoded under older rules, which did not
    need those fields."""
    fields = rewritten(block.head.fields, block.path())
    return request_head((*fields, *((it.name, it.value()) for it in block.extra)))


def has_underscore(fields: Iterable[Field]) -> bool:
    return any(b"_" in name for name, _ in fields)
