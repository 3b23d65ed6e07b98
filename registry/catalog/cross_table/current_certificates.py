"""When a cluster restores its own snapshot, an ingress certificate that was replaced since stays replaced.

Nothing records why it was, and its key may have leaked.
"""

from collections.abc import Iterator

from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.ingress_gateways import InlineCertificate
from ...config_entries.ingress_parts import acme_label
from ..draft import Draft
from ..state import State
from ..tables.acme_orders import ACME_ORDERS
from ..tables.config_entries import CONFIG_ENTRIES
from ..tables.retired_keys import RETIRED_KEYS
from ..tables.spare_certificates import SPARES


def keep_certificates(draft: Draft, before: State) -> Iterator[None]:
    """Gives each certificate's entry the key pair that it has in `before`, the state before a restore."""
    restored = draft.state.mutable_copy()
    for row in restored[CONFIG_ENTRIES].prefix((InlineCertificate.KIND,)):
        if present := before[CONFIG_ENTRIES].get((row.kind, row.name)):
            draft.put(CONFIG_ENTRIES, present)
        yield
    for row in restored[CONFIG_ENTRIES].prefix((AcmeCertificate.KIND,)):
        if order := before[ACME_ORDERS].get((row.name,)):
            draft.put(ACME_ORDERS, order)
        yield
    draft.delete(SPARES, *restored[SPARES].values())
    for spare in before[SPARES].values():
        draft.put(SPARES, spare)
        yield
    for key, retired in restored[RETIRED_KEYS].items():
        if key not in before[RETIRED_KEYS]:  # or an undo could bring a leaked key back
            draft.delete(RETIRED_KEYS, retired)
        yield


def ingress_certificates(state: State) -> dict[str, str]:
    """Maps the chain of each certificate that a gateway could get to the label of its entry."""
    labels = {spare.chain: spare.origin for spare in state[SPARES].values()}
    labels |= {order.chain: acme_label(order.name) for order in state[ACME_ORDERS].values() if order.chain}
    for row in state[CONFIG_ENTRIES].prefix((InlineCertificate.KIND,)):
        if isinstance(row.entry, InlineCertificate):
            labels[row.entry.certificate] = row.name
    return labels
