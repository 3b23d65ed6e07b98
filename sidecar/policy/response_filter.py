"""What CORS, gRPC-Web and an authoriser change in one response, whoever sends it. Sans-IO."""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import NamedTuple

from ..h2.block import Block, Extra, Field
from ..h2.fields import response_head
from . import cors
from .grpc_web import GRPC, Dialect, ResponseEncoder
from .header_edits import without_names

LENGTH = b"content-length"


class ResponseEdit(NamedTuple):
    field: Field
    replaces: bool = False
    if_present: bool | None = None  # the edit applies only if the response has, or lacks, that header


class ResponseFilter:
    __slots__ = ("cors", "edits", "web")

    def __init__(self, cors_fields: tuple[Field, ...] = (), dialect: Dialect | None = None) -> None:
        self.cors = cors_fields
        self.web = ResponseEncoder(dialect) if dialect else None
        self.edits: tuple[ResponseEdit, ...] = ()  # from an authoriser

    def edit_head(self, block: Block) -> Block:
        """Returns the final response head with the edits of CORS, gRPC-Web and authorisers.

        If the response is not gRPC, such as an error page, its body will not be translated to gRPC-Web.
        """
        if not (block.head.value(b"content-type") or b"").startswith(GRPC):
            self.web = None
        fields = [field for field in block.head.fields if not self._drops_header(field[0])]
        if self.web:
            fields.append((b"content-type", self.web.dialect.response_type))
        block = Block(response_head(tuple(fields)), edit_extra(block.extra, self._drops_header, self.cors))
        return self._with_edits(block) if self.edits else block

    def _with_edits(self, block: Block) -> Block:
        names = {name for name, _ in all_fields(block.head.fields, block.extra)}
        added = dict[bytes, list[Field]]()
        replaced = set[bytes]()
        for (name, value), replaces, if_present in self.edits:
            if if_present in (None, name in names or name in added):
                if replaces:
                    replaced.add(name)
                    added.pop(name, None)
                added.setdefault(name, []).append((name, value))
        head = response_head(without_names(block.head.fields, replaced))
        return Block(head, edit_extra(block.extra, replaced.__contains__, chain(*added.values())))

    def _drops_header(self, name: bytes) -> bool:
        if name in (b"content-type", LENGTH, b"trailer"):
            return self.web is not None
        return bool(self.cors) and name.startswith(cors.PREFIX)


def edit_extra(extra: Extra, is_dropped: Callable[[bytes], bool], added: Iterable[Field] = ()) -> Extra:
    """Returns a copy of `extra` without the fields whose names `is_dropped` selects, and with `added`.

    The added fields may be secrets, so they are marked as never indexed for HPACK.
    """
    copy = extra.without(is_dropped).with_never_indexed(added)
    if is_dropped(LENGTH):
        copy.content_length = -1
        copy.length_count = 0
    return copy


def all_fields(fields: tuple[Field, ...], extra: Extra) -> tuple[Field, ...]:
    return (*fields, *((literal.name, literal.value()) for literal in extra))
