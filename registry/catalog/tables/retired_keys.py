"""The sealed keys of the certificates that a change has replaced or deleted. Its undo needs them."""

from dataclasses import dataclass, replace

from weft.pb.catalog.v1.change_pb2 import ResealRetiredKey
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.changes import KEY_KEPT_DAYS

from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.fields import DAY_MS
from ...config_entries.ingress_gateways import InlineCertificate
from ...config_entries.ingress_parts import acme_label
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete
from ..state import State
from ..table import Expiry, Table
from .acme_orders import ACME_ORDERS, get_order
from .changes import REVISIONS, Revision
from .config_entries import get_config

_ISSUED = "private_key", "chain", "issued_for", "renew_ms", "not_after_ms"


@dataclass(frozen=True, slots=True, repr=False)
class RetiredKey:
    """The encrypted key of a certificate that a config change replaced or deleted, kept for an undo.

    Only an acme-certificate has the fields from `chain` on. They are those of its order.
    """

    number: int  # of the change
    kind: str
    name: str
    retired_ms: int
    private_key: str
    chain: str = ""
    issued_for: str = ""
    renew_ms: int = 0
    not_after_ms: int = 0

    @property
    def label(self) -> str:
        return acme_label(self.name) if self.chain else self.name


_KEY = "number", "kind", "name"
RETIRED_KEYS = Table(Layout("retired_key", RetiredKey), place=91, key=_KEY)
_EXPIRY = Expiry(RETIRED_KEYS, RETIRED_KEYS.index("retired_ms", *_KEY), KEY_KEPT_DAYS * DAY_MS)


def retire_key(draft: Draft, before: State, revision: Revision) -> None:
    entry = get_config(before, *revision.key)
    head = (revision.number, revision.kind, revision.name, draft.now_ms)
    if isinstance(entry, InlineCertificate):
        draft.put(RETIRED_KEYS, RetiredKey(*head, entry.private_key))
    elif (
        isinstance(entry, AcmeCertificate)
        and (order := get_order(before, revision.name)).chain
        and not order.is_leaked
    ):
        draft.put(RETIRED_KEYS, RetiredKey(*head, *(getattr(order, name) for name in _ISSUED)))


def restore_orders(draft: Draft, number: int) -> None:
    """Restores the ACME certificates that config change `number` replaced or deleted, for an undo.

    An entry keeps its present certificate if that has the same authority and hosts.
    """
    for retired in draft.state[RETIRED_KEYS].prefix((number, AcmeCertificate.KIND)):
        order = get_order(draft.state, retired.name)
        if order.issued_for != retired.issued_for or order.is_running:
            issued = (
                {name: getattr(retired, name) for name in _ISSUED}
                if order.issued_for != retired.issued_for
                else {}
            )
            restored = replace(order.without_renewal_info(), **issued, is_running=False, error="")
            draft.put(ACME_ORDERS, restored)


def reseal_retired_key(stamp: Stamp, row: RetiredKey, private_key: str) -> Command:
    command = new_command(stamp)
    command.reseal_retired_key.CopyFrom(
        ResealRetiredKey(number=row.number, kind=row.kind, name=row.name, private_key=private_key)
    )
    return command


@handles("reseal_retired_key")
def _apply_reseal_retired_key(draft: Draft, command: ResealRetiredKey) -> str:
    if row := draft.state[RETIRED_KEYS].get((command.number, command.kind, command.name)):
        draft.put(RETIRED_KEYS, replace(row, private_key=command.private_key))
    return ""


@on_delete(REVISIONS)
def _delete_with_revision(draft: Draft, row: Revision) -> None:
    draft.delete_key(RETIRED_KEYS, row.number, *row.key)
