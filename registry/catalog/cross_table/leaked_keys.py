"""The command that has certificates renewed at once, because their keys have leaked."""

from collections.abc import Iterable
from dataclasses import replace

from weft.pb.catalog.v1.acme_pb2 import RenewLeaked
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.ingress_parts import acme_label
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..tables.acme_orders import ACME_ORDERS, get_order
from ..tables.config_entries import get_config
from ..tables.retired_keys import RETIRED_KEYS
from ..tables.spare_certificates import SPARES


def renew_leaked(stamp: Stamp, names: Iterable[str], chains: Iterable[str]) -> Command:
    """Builds the command that forces the renewal of ACME certificates whose private keys have leaked.

    `names` are acme-certificate config entries. `chains` are other certificates to drop once the first of
    `names` is renewed.
    """
    command = new_command(stamp)
    command.renew_leaked.CopyFrom(RenewLeaked(names=names, chains=chains))
    return command


@handles("renew_leaked")
def _apply_renew_leaked(draft: Draft, command: RenewLeaked) -> str:
    state = draft.state
    chains = set(command.chains)
    names = [name for name in command.names if get_config(state, AcmeCertificate.KIND, name)]
    if not names:
        return ""
    for order in [get_order(state, name) for name in names]:
        chains |= {order.chain} - {""}
        draft.put(ACME_ORDERS, replace(order, is_leaked=True, tried_for="", attempts=0, error=""))
    labels = set(map(acme_label, names))
    for spare in [row for row in state[SPARES].values() if row.origin in labels or row.chain in chains]:
        draft.put(SPARES, replace(spare, leaked_for=names[0]))
    # No undo may bring such a key back.
    retired = [row for row in state[RETIRED_KEYS].values() if row.label in labels or row.chain in chains]
    draft.delete(RETIRED_KEYS, *retired)
    return ""
