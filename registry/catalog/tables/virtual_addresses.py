"""Virtual addresses. A service keeps its address while it is in the mesh.

A freed address has a reuse delay of one day, in which no other service gets it. After that it is preferred
to a new address, which bounds the table. Invariant: used and freed numbers together run from 1 without a gap.

An imported service gets a local number under the key `orders@west`. The peer's number could collide.
If a service sets DialedDirectly, each of its instances gets a number too, under the key `etcd/etcd-1`.

Addresses and the reuse delay are each switched on by a command, so the logs from before replay without them.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import chain
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.instance_names import is_nameable, split_instance, with_instance
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.transparent import VIRTUAL_RANGE

from ...config_entries.service_defaults import ServiceDefaults
from ...errors import LogCorrupt
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete, on_put
from ..state import State
from ..table import Single, Table
from ..tree import Tree
from .config_entries import CONFIG_ENTRIES, ConfigEntry, get_config
from .imported_services import IMPORTED_SERVICES, ImportedService
from .log_time import settled_ms
from .services import SERVICES, SERVICES_BY_CONNECT, Service

ROUTED = ("service-resolver", "service-router", "service-splitter")
"""A config entry of these kinds puts a service into the mesh, even if the service has no instances."""

ROWS_PER_STEP = 64
"""How many services get an address between two yields: less than a millisecond of work."""

FIRST = int(VIRTUAL_RANGE.network_address)

NUMBER_MAX = 1_000_000
"""Limits used and freed addresses together. Further services get no address."""

VIRTUAL_TAG = "consul-virtual"
"""The key in a mesh endpoint's TaggedAddresses under which Consul's clients expect the virtual address."""

REUSE_DELAY_MS = 24 * 60 * 60 * 1000
"""How long a freed address is withheld from other services: longer than any cache keeps a DNS answer. All
servers must agree on this value, so a change needs a new command level."""


@dataclass(frozen=True, slots=True)
class VirtualAddress:
    """The address of a service in the mesh. Number 1 is 240.0.0.1."""

    service: str
    number: int

    @property
    def address(self) -> str:
        return str(IPv4Address(FIRST + self.number))


@dataclass(frozen=True, slots=True)
class FreedAddress:
    """A virtual address that is no longer in use.

    `service` is the last owner, which may reclaim the address at any time. Other services must wait until
    `until_ms`. Both fields are empty if the address was freed before the reuse delay was enabled.
    """

    until_ms: int
    number: int
    service: str


class AddressHead(NamedTuple):
    """Holds one flag, `rest`: whether a freed virtual address is withheld for a while before its reuse.

    The delay is REUSE_DELAY_MS.
    """

    rest: bool


ADDRESSES = Table(
    Layout("virtual_address", VirtualAddress, unshared=("service",)), place=16, key=("service",)
)
ADDRESS_HEAD = Single(Layout("address_head", AddressHead), place=17, default=AddressHead(rest=False))
FREED_ADDRESSES = Table(
    Layout("freed_address", FreedAddress, unshared=("service",), where="until_ms"),
    place=18,
    key=("until_ms", "number"),
)
FREED_BY_SERVICE = FREED_ADDRESSES.index("service", where="service")


def virtual_address(state: State, service: str) -> str:
    row = state[ADDRESSES].get((service,)) if service else None
    return row.address if row else ""


def is_dialed_directly(state: State, service: str) -> bool:
    entry = get_config(state, ServiceDefaults.KIND, service)
    return isinstance(entry, ServiceDefaults) and entry.is_dialed_directly


def instance_address(state: State, name: str) -> str:
    """Returns the virtual IP of a directly dialled instance such as `etcd/etcd-1`, or "" if it has none.

    It also answers for a deregistered instance, because other members may need to resolve it to start.
    """
    row = state[ADDRESSES].get((name,)) or state[FREED_BY_SERVICE].get((name,))
    if row and is_dialed_directly(state, split_instance(name)[0]):
        return str(IPv4Address(FIRST + row.number))
    return ""


def is_meshed(state: State, service: str) -> bool:
    name, instance_id = split_instance(service)
    if instance_id and is_dialed_directly(state, name):
        return any(
            proxy.application_id == instance_id for proxy in state[SERVICES_BY_CONNECT].prefix((name,))
        )
    name, peer = split_qualified(service)
    if peer and (peer, name) in state[IMPORTED_SERVICES]:
        return True
    endpoint = next(state[SERVICES_BY_CONNECT].prefix((service,)), None)
    return endpoint is not None or any((kind, service) in state[CONFIG_ENTRIES] for kind in ROUTED)


def highest_address_number(state: State) -> int:
    return len(state[ADDRESSES]) + len(state[FREED_ADDRESSES])


def rebuild_free_list(state: State, last: int) -> State:
    """Rebuilds the free address numbers after a snapshot is loaded. Raises LogCorrupt. Snapshots omit the
    numbers that were freed without a reuse delay, so each gap up to `last` is free."""
    resting = state[FREED_ADDRESSES]
    used = {row.number for row in state[ADDRESSES].values()} | {row.number for row in resting.values()}
    if len(used) < highest_address_number(state) or last > NUMBER_MAX or not used <= set(range(1, last + 1)):
        raise LogCorrupt("the snapshot holds virtual addresses that cannot be; restore a backup")
    free = (((0, number), FreedAddress(0, number, "")) for number in range(1, last + 1) if number not in used)
    return state.replace(slots=state.slots | {FREED_ADDRESSES: Tree.load(chain(free, resting.items()))})


# Changes


def enable_addresses(stamp: Stamp) -> Command:
    """Enables virtual addresses. The command is idempotent."""
    command = new_command(stamp)
    command.give_addresses.SetInParent()
    return command


def enable_reuse_delay(stamp: Stamp) -> Command:
    command = new_command(stamp)
    command.give_addresses.rest = True
    return command


@handles("give_addresses")
def _apply_give_addresses(draft: Draft, command: command_pb2.GiveAddresses) -> Steps[str]:
    """Assigns addresses in the order of names. Services with endpoints come first."""
    if command.rest:
        draft.put_single(ADDRESS_HEAD, AddressHead(rest=True))
    if draft.state.addressing:
        return ""
    draft.update(addressing=True)
    for count, name in enumerate(_mesh_service_names(draft.state), 1):
        _sync_address(draft, name)
        for row in draft.state[SERVICES_BY_CONNECT].prefix((name,)):
            draft.touched.update(SERVICES.watches(row))
            _sync_instance_address(draft, row)
        if not count % ROWS_PER_STEP:
            yield
    for count, imported in enumerate(draft.state[IMPORTED_SERVICES].values(), 1):
        _sync_address(draft, qualified(imported.name, imported.peer))
        draft.touched.update(IMPORTED_SERVICES.watches(imported))
        if not count % ROWS_PER_STEP:
            yield
    return ""


def _mesh_service_names(state: State) -> Iterator[str]:
    """Yields the names of local mesh services. A name may repeat, which does not change its address."""
    last = ""
    for row in state[SERVICES_BY_CONNECT].values():
        if row.connects_to != last:
            last = row.connects_to
            yield last
    for kind in ROUTED:
        yield from (row.name for row in state[CONFIG_ENTRIES].prefix((kind,)))


@on_put(SERVICES)
def _on_service_put(draft: Draft, old: Service | None, row: Service) -> None:
    if old and old.connects_to != row.connects_to:
        _sync_address(draft, old.connects_to)
    _sync_address(draft, row.connects_to)
    for service in filter(None, (old, row)):
        _sync_instance_address(draft, service)


@on_delete(SERVICES)
def _on_service_delete(draft: Draft, row: Service) -> None:
    _sync_address(draft, row.connects_to)
    _sync_instance_address(draft, row)


def _sync_instance_address(draft: Draft, row: Service) -> None:
    name = with_instance(row.connects_to, row.application_id)
    if row.connects_to and is_nameable(row.application_id):
        _sync_address(draft, name)


@on_put(CONFIG_ENTRIES)
def _on_entry_put(draft: Draft, old: ConfigEntry | None, row: ConfigEntry) -> None:
    _on_entry_change(draft, row)


def _on_entry_change(draft: Draft, row: ConfigEntry) -> None:
    if row.kind in ROUTED:
        _sync_address(draft, row.name)
    elif row.kind == ServiceDefaults.KIND:
        for instance in draft.state[SERVICES_BY_CONNECT].prefix((row.name,)):
            _sync_instance_address(draft, instance)


_FOLLOW_DELETED_ENTRY = on_delete(CONFIG_ENTRIES)(_on_entry_change)


@on_put(IMPORTED_SERVICES)
def _on_import_put(draft: Draft, old: ImportedService | None, row: ImportedService) -> None:
    _sync_address(draft, qualified(row.name, row.peer))


@on_delete(IMPORTED_SERVICES)
def _on_import_delete(draft: Draft, row: ImportedService) -> None:
    _sync_address(draft, qualified(row.name, row.peer))


def _sync_address(draft: Draft, service: str) -> None:
    if not draft.state.addressing or not service:
        return
    address = draft.state[ADDRESSES].get((service,))
    if is_meshed(draft.state, service):
        if address is None:
            _allocate(draft, service)
    elif address is not None:
        _free(draft, address)


def _allocate(draft: Draft, service: str) -> None:
    """Gives the service its former address, else the oldest reusable address, else a new address. Another
    service's freed address is reusable only after REUSE_DELAY_MS, because DNS caches may still hold it."""
    state = draft.state
    freed = state[FREED_BY_SERVICE].get((service,)) or next(state[FREED_ADDRESSES].values(), None)
    if freed and (freed.service == service or freed.until_ms <= settled_ms(state, draft.now_ms)):
        draft.delete(FREED_ADDRESSES, freed)
        draft.put(ADDRESSES, VirtualAddress(service, freed.number))
    elif highest_address_number(state) < NUMBER_MAX:
        draft.put(ADDRESSES, VirtualAddress(service, highest_address_number(state) + 1))


def _free(draft: Draft, row: VirtualAddress) -> None:
    draft.delete(ADDRESSES, row)
    if draft.state[ADDRESS_HEAD].rest:
        draft.put(FREED_ADDRESSES, FreedAddress(draft.now_ms + REUSE_DELAY_MS, row.number, row.service))
    else:
        draft.put(FREED_ADDRESSES, FreedAddress(0, row.number, ""))
