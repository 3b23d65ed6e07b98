"""Tables of the access that recent writes took away, and of which losses are confirmed as enforced.

`/v1/mesh/enforcement` reads them. Both tables drop their oldest rows.

Config entries need no receipts, because their history has the earlier versions.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from weft.pb.catalog.v1 import loss_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..state import State
from ..table import Index, Table

ANY = "*"
RECEIPTS_MAX = 4096
CONFIRMED_MAX = 20_000
NAMES_MAX = 100  # of each sort in a stored loss, and in one question about it


class Loss(NamedTuple):
    """Access that is gone as of the catalog's `at_index`, by who enforces it. ANY is all of a sort."""

    services: frozenset[str] = frozenset()  # whose proxies or gateways admit less
    revoked: frozenset[str] = frozenset()  # services of which a certificate is revoked
    tokens: frozenset[str] = frozenset()  # that have fewer rights, as agents name their cached tokens
    peers: frozenset[str] = frozenset()  # that have a copy of a role or token with fewer rights
    at_index: int = 0

    @property
    def sorts(self) -> dict[str, frozenset[str]]:
        return {
            "services": self.services,
            "revoked": self.revoked,
            "tokens": self.tokens,
            "peers": self.peers,
        }

    @property
    def is_empty(self) -> bool:
        return not any(self.sorts.values())

    def joined(self, other: Loss) -> Loss:
        sorts = {sort: names | other.sorts[sort] for sort, names in self.sorts.items()}
        return Loss(**sorts, at_index=max(self.at_index, other.at_index))


def bounded(names: Iterable[str]) -> frozenset[str]:
    """Returns the names, or ANY in place of too many."""
    distinct = frozenset(names)
    return frozenset([ANY]) if ANY in distinct or len(distinct) > NAMES_MAX else distinct


@dataclass(frozen=True, slots=True)
class Receipt:
    """The last write that has changed an object's effect, and the fields of its `Loss`."""

    kind: str
    name: str
    is_deletion: bool
    services: tuple[str, ...]
    revoked: tuple[str, ...]
    tokens: tuple[str, ...]
    peers: tuple[str, ...]
    index: int

    @property
    def loss(self) -> Loss:
        return Loss(
            frozenset(self.services),
            frozenset(self.revoked),
            frozenset(self.tokens),
            frozenset(self.peers),
            self.index,
        )


@dataclass(frozen=True, slots=True)
class Confirmed:
    """Each loss of this name is enforced, up to `index`. `sort` is a field of `Loss`."""

    sort: str
    name: str
    index: int


RECEIPTS = Table(Layout("receipt", Receipt), place=125, key=("kind", "name"))
CONFIRMED = Table(Layout("confirmed", Confirmed), place=126, key=("sort", "name"))
_RECEIPTS_BY_AGE = RECEIPTS.index("index", "kind", "name")
_CONFIRMED_BY_AGE = CONFIRMED.index("index", "sort", "name")
OF_THIS_LOG = (RECEIPTS, _RECEIPTS_BY_AGE, CONFIRMED, _CONFIRMED_BY_AGE)
"""A restore empties these, because their indexes may be those of another log."""


def unconfirmed_part(state: State, loss: Loss) -> Loss:
    def is_confirmed(sort: str, name: str) -> bool:
        rows = (state[CONFIRMED].get((sort, covering)) for covering in (name, ANY))
        return any(row and row.index >= loss.at_index for row in rows)

    left = {
        sort: frozenset(name for name in names if not is_confirmed(sort, name))
        for sort, names in loss.sorts.items()
    }
    return Loss(**left, at_index=loss.at_index)


def loss_to_pb(loss: Loss) -> loss_pb2.Loss:
    return loss_pb2.Loss(**{sort: sorted(names) for sort, names in loss.sorts.items()})


def note_confirmed(stamp: Stamp, loss: Loss) -> Command:
    command = new_command(stamp)
    command.note_confirmed.CopyFrom(loss_pb2.NoteConfirmed(loss=loss_to_pb(loss), index=loss.at_index))
    return command


@handles("note_confirmed")
def _apply_note_confirmed(draft: Draft, command: loss_pb2.NoteConfirmed) -> str:
    for sort, name in _names_in(command.loss):
        old = draft.state[CONFIRMED].get((sort, name))
        draft.put(CONFIRMED, Confirmed(sort, name, max(command.index, old.index if old else 0)))
    _drop_oldest(draft, CONFIRMED, _CONFIRMED_BY_AGE, CONFIRMED_MAX)
    return ""


def _names_in(loss: loss_pb2.Loss) -> Iterator[tuple[str, str]]:
    for field, names in loss.ListFields():
        yield from ((field.name, name) for name in names)


def record_receipt(draft: Draft, receipt: loss_pb2.Receipt) -> None:
    loss = receipt.loss
    sorts = tuple(loss.services), tuple(loss.revoked), tuple(loss.tokens), tuple(loss.peers)
    for name in receipt.names:
        draft.put(RECEIPTS, Receipt(receipt.kind, name, receipt.is_deletion, *sorts, draft.index))
    _drop_oldest(draft, RECEIPTS, _RECEIPTS_BY_AGE, RECEIPTS_MAX)


def _drop_oldest[R](draft: Draft, table: Table[R], by_age: Index[R], rows_max: int) -> None:
    while len(draft.state[table]) > rows_max:
        draft.delete(table, next(iter(draft.state[by_age].values())))
