"""Rewrites a node's registrations when its address changes. Sans-IO."""

import re
from dataclasses import replace

from weft.kernel.addresses import bracket_host, join_host_port
from weft.protocol.check_kinds import DIALLED

from ..catalog.listen_address import ANY_ADDRESS, listener_address
from ..catalog.tables.checks import Check
from ..catalog.tables.services import Service
from .sidecar_service import LISTEN_CHECK_NAME


def readdress_service(row: Service, lost: str, address: str) -> Service:
    """Replaces the machine's former address `lost` by `address` in a service. `lost` may be "" for none."""
    if not lost:
        return row
    tagged = {
        tag: tagged_address._replace(address=address) if tagged_address.address == lost else tagged_address
        for tag, tagged_address in row.tagged_addresses.items()
    }
    return replace(row, address=address if row.address == lost else row.address, tagged_addresses=tagged)


def readdress_check(row: Check, owner: Service | None, lost: str, address: str) -> Check:
    """Points a check at the new address. `owner` is the check's service after the move. A sidecar's listener
    check moves even if the machine keeps its old address."""
    definition = row.definition
    if lost:
        host = re.compile(rf"^(\w+://)?{re.escape(bracket_host(lost))}(?=[:/?]|$)")
        new_host = rf"\g<1>{bracket_host(address)}"
        moved = {kind: host.sub(new_host, definition.target(kind)) for kind in DIALLED}
        definition = definition.with_targets(moved)
    if owner and owner.proxy and row.name == LISTEN_CHECK_NAME and definition.tcp:
        listens = listener_address(owner, address)
        if listens[0] == address != ANY_ADDRESS:
            definition = replace(definition, tcp=join_host_port(*listens))
    return replace(row, definition=definition)
