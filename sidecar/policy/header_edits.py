"""Header edits of a route, applied to the fields of a head. Sans-IO."""

from collections.abc import Container, Iterable, Sequence

from ..config.traffic import Fields, HeaderEdits
from ..h2.block import Block, Field, Head

EDITED_MAX = 64  # the cache size for edited response heads; the encoder recognises a reused head
_PEER = "%DOWNSTREAM_PEER_URI%"


class HeaderEditor:
    """Applies a route's header edits, then its split's. `peer` is the caller's authenticated URI."""

    __slots__ = ("_added", "_dropped", "_edited", "_set", "names")

    def __init__(self, edits: Sequence[HeaderEdits], peer: str = "-") -> None:
        dropped: set[bytes] = set()
        put: dict[bytes, bytes] = {}
        added: tuple[Field, ...] = ()
        for edit in edits:  # each edit applies to the result of the previous one
            undone = set(map(str.encode, undone_by(edit)))
            dropped |= undone
            for name in edit.remove:
                put.pop(name.encode(), None)
            put.update(_expand_fields(edit.set, peer))
            added = (*without_names(added, undone), *_expand_fields(edit.add, peer))
        self._dropped = frozenset(dropped)
        # The names of all edited headers. The decoder must put these in the head, not in the extra fields.
        self.names = self._dropped.union(name for name, _ in added)
        self._set = tuple(put.items())
        self._added = added
        self._edited: dict[int, tuple[Head, Head]] = {}  # id(original) -> original, edited

    def edit_fields(self, fields: Iterable[Field]) -> tuple[Field, ...]:
        return (*without_names(fields, self._dropped), *self._set, *self._added)

    def edit_block(self, block: Block) -> Block:
        extra = block.extra
        if any(map(extra.wire.__contains__, self.names)):
            extra = extra.without(self.names.__contains__)
            appended = self.names - self._dropped
            if appended and (
                moved := [literal.to_field() for literal in block.extra if literal.name in appended]
            ):
                # Existing values must stay before the added ones.
                return Block(self._edit_head(block.head, moved), extra)
        old, head = self._edited.get(id(block.head), (None, None))
        if head is None or old is not block.head:  # Python reuses the id of a freed object
            if len(self._edited) >= EDITED_MAX:
                self._edited.clear()
            head = self._edit_head(block.head)
            self._edited[id(block.head)] = block.head, head
        return Block(head, extra)

    def _edit_head(self, old: Head, more: Sequence[Field] = ()) -> Head:
        head = Head(old.kind, self.edit_fields((*old.fields, *more)))
        head.status = old.status
        head.grpc_status = old.grpc_status
        head.content_length = old.content_length
        head.size = old.size
        return head


def make_editor(*edits: HeaderEdits, peer: str = "-") -> HeaderEditor | None:
    return HeaderEditor(edits, peer) if any(edits) else None


def undone_by(edits: HeaderEdits) -> set[str]:
    """Returns the names of the headers whose earlier values do not survive `edits`."""
    return {*edits.remove, *(name for name, _ in edits.set)}


def without_names[Text](
    fields: Iterable[tuple[Text, Text]], names: Container[Text]
) -> tuple[tuple[Text, Text], ...]:
    return tuple([field for field in fields if field[0] not in names])


def with_path(fields: tuple[Field, ...], path: bytes) -> tuple[Field, ...]:
    return tuple((b":path", path) if field[0] == b":path" else field for field in fields)


def _expand_fields(fields: Fields, peer: str) -> list[Field]:
    return [(name.encode(), value.replace(_PEER, peer).encode()) for name, value in fields]
