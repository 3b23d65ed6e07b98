"""Lists the proxies in transparent mode."""

from dataclasses import dataclass

from ..columns import Layout
from ..draft import Draft, on_delete, on_put
from ..state import WatchKey
from ..table import Table
from .services import SERVICES, Service
from .virtual_addresses import ADDRESSES, VirtualAddress


@dataclass(frozen=True, slots=True)
class TransparentProxy:
    node: str
    id: str


TRANSPARENT_PROXIES = Table(Layout("transparent_proxy", TransparentProxy), place=45, key=("node", "id"))

WATCH_ADDRESSES: WatchKey = ("virtual-addresses",)
"""Wakes readers when a virtual address changes, but only while a transparent proxy exists. The condition
ensures that logs of older versions replay to the same state."""


@on_put(SERVICES)
def _update_marker(draft: Draft, old: Service | None, row: Service) -> None:
    if row.is_transparent:
        draft.put(TRANSPARENT_PROXIES, TransparentProxy(row.node, row.id))
    elif old and old.is_transparent:
        draft.delete_key(TRANSPARENT_PROXIES, row.node, row.id)


@on_delete(SERVICES)
def _remove_marker(draft: Draft, row: Service) -> None:
    draft.delete_key(TRANSPARENT_PROXIES, row.node, row.id)


@on_put(ADDRESSES)
def _notify_on_put(draft: Draft, old: VirtualAddress | None, row: VirtualAddress) -> None:
    if draft.state[TRANSPARENT_PROXIES]:
        draft.touched.add(WATCH_ADDRESSES)


@on_delete(ADDRESSES)
def _notify_on_delete(draft: Draft, row: VirtualAddress) -> None:
    if draft.state[TRANSPARENT_PROXIES]:
        draft.touched.add(WATCH_ADDRESSES)
