"""The certificate and the last order of each acme-certificate.

An order enters the log before the authority hears of it. So a new leader keeps its back-off.
"""

from dataclasses import dataclass, fields, replace

from weft.pb.catalog.v1.acme_pb2 import SetAcmeOrder
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.acme_certificate import AcmeCertificate
from ...errors import Conflict
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State, WatchKey
from ..table import Table
from .config_entries import CONFIG_ENTRIES, ConfigEntry

ORDER_TIMEOUT_MS = 120_000  # the time limit of an order; a change needs a new feature level
WATCH_ORDERS: WatchKey = ("acme-orders",)


@dataclass(frozen=True, slots=True, repr=False)
class AcmeOrder:
    """The state of one acme-certificate entry: its ACME account, issued certificate, renewal and retries.

    The account key and the private key are encrypted, like the key of an inline-certificate.
    """

    name: str
    account_key: str = ""
    thumbprint: str = ""  # of the account's key (RFC 7638)
    chain: str = ""
    private_key: str = ""
    issued_for: str = ""  # the authority and the hosts of `chain`
    renew_ms: int = 0
    not_after_ms: int = 0
    tried_for: str = ""  # a digest of the entry at the last order
    tried_ms: int = 0
    attempts: int = 0  # since the last success
    pause_ms: int = 0  # between `tried_ms` and the next order
    is_running: bool = False
    error: str = ""
    issued_ms: int = 0
    issued_index: int = 0  # of the log; a gateway that has this index has `chain`
    is_leaked: bool = False  # a forced renewal is under way
    # The hosts that orders leave out until `aside_pause_ms` after `aside_ms`, because they have failed.
    aside: tuple[str, ...] = ()
    aside_error: str = ""
    aside_attempts: int = 0
    aside_ms: int = 0
    aside_pause_ms: int = 0
    # The last request for renewal information (RFC 9773), and the window that `renew_ms` was drawn from.
    checked_ms: int = 0
    check_pause_ms: int = 0
    check_failures: int = 0
    window_start_ms: int = 0
    window_end_ms: int = 0
    early_renewals: int = 0  # in a row, each within the first tenth of a certificate's life
    indexes: Indexes = NO_INDEXES

    @property
    def problem(self) -> str:
        return self.error or self.aside_error

    def without_renewal_info(self) -> AcmeOrder:
        """Returns a copy without the ACME renewal information (RFC 9773), which holds for one certificate."""
        return replace(
            self, checked_ms=0, check_pause_ms=0, check_failures=0, window_start_ms=0, window_end_ms=0
        )

    def is_running_at(self, now_ms: int) -> bool:
        return self.is_running and abs(now_ms - self.tried_ms) < ORDER_TIMEOUT_MS


ACME_ORDERS: Table[AcmeOrder] = Table(
    Layout("acme_order", AcmeOrder, weigh=lambda row: len(row.chain)),
    place=88,
    key=("name",),
    watches=lambda _: (WATCH_ORDERS,),
)
ORDER_FIELDS = [
    field.name for field in fields(AcmeOrder) if field.name in SetAcmeOrder.DESCRIPTOR.fields_by_name
]


def get_order(state: State, name: str) -> AcmeOrder:
    return state[ACME_ORDERS].get((name,)) or AcmeOrder(name)


def acme_entries(state: State) -> list[AcmeCertificate]:
    entries = (row.entry for row in state[CONFIG_ENTRIES].prefix((AcmeCertificate.KIND,)))
    return [entry for entry in entries if isinstance(entry, AcmeCertificate)]


def set_acme_order(stamp: Stamp, row: AcmeOrder) -> Command:
    """Builds the command that stores the state of an acme-certificate's order.

    It fails with Conflict if the stored row has changed since `row` was read, or if two orders would run at
    once.
    """
    command = new_command(stamp)
    values = {name: getattr(row, name) for name in ORDER_FIELDS}
    command.set_acme_order.CopyFrom(SetAcmeOrder(expected_index=row.indexes.modify, **values))
    return command


@handles("set_acme_order")
def _apply_set_acme_order(draft: Draft, command: SetAcmeOrder) -> str:
    state = draft.state
    old = get_order(draft.state, command.name)
    values = {name: getattr(command, name) for name in ORDER_FIELDS}
    values["aside"] = tuple(command.aside)
    row = AcmeOrder(**values, issued_index=old.issued_index if command.chain == old.chain else draft.index)
    has_entry = (AcmeCertificate.KIND, row.name) in state[CONFIG_ENTRIES]
    if not has_entry or old.indexes.modify != command.expected_index:
        raise Conflict(f"acme-certificate {row.name[:64]!r} has changed meanwhile")
    others = (order for order in state[ACME_ORDERS].values() if order.name != row.name)
    if row.is_running_at(draft.now_ms) and any(order.is_running_at(draft.now_ms) for order in others):
        raise Conflict("another order is running")
    draft.put(ACME_ORDERS, row)
    return ""


@on_delete(CONFIG_ENTRIES)
def _delete_with_entry(draft: Draft, row: ConfigEntry) -> None:
    if row.kind == AcmeCertificate.KIND:
        draft.delete_key(ACME_ORDERS, row.name)


def refuse_taken_hosts(state: State, entry: AcmeCertificate) -> None:
    """Raises InvalidCommand if another acme-certificate entry already lists one of the entry's hosts.

    A second entry could use up the host's rate limit, or shadow its certificate.
    """
    hosts = set(entry.hosts)
    for other in (candidate for candidate in acme_entries(state) if candidate.name != entry.name):
        taken = min(hosts.intersection(other.hosts), default="")
        refuse_unless(
            not taken,
            f"Hostnames: {taken} belongs to acme-certificate {other.name!r}; name that one in the listener",
        )
