"""Turns this node's service and check definitions into log commands.

The registrations are stored only in the state that the log builds. That state therefore holds all that a
restart needs, including the definitions of checks.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from functools import partial

from weft.kernel.limits import SIDECAR_PORTS
from weft.pb.catalog.v1.command_pb2 import Registrant
from weft.protocol.supervised import DRAIN_REASON, SUPERVISOR_CHECKS

from ..acl.access import Access
from ..acl.caller import UNRESTRICTED, Caller
from ..catalog.batches import split_into_batches
from ..catalog.cross_table.registrations import deregister_check, deregister_services, further_ids, register
from ..catalog.rows import same_content
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.checks import (
    CHECKS,
    CRITICAL,
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE,
    Check,
    update_check,
)
from ..catalog.tables.nodes import Node
from ..catalog.tables.services import SERVICES, Service, instance_key
from ..replica.attempts import rely_on
from ..replica.writer import Writer
from .address_change import readdress_check, readdress_service
from .authorization import authorize_register
from .check_definition import CheckSpec, clamp_durations
from .defined_ids import Key, keys_of
from .defined_tags import DefinedTags
from .errors import InvalidDefinition, NoPortLeft, NotTtl, UnknownCheck, UnknownService
from .permission import require_check_write, require_service_change
from .registrar import Registrar
from .scripts import ScriptPolicy, check_script_policy
from .service_definition import NodeRef, ServiceSpec, parse_service
from .sidecar_service import LOOPBACK, expand_sidecar, sidecar_id
from .validation import check_rows

OUTPUT_CHARS_MAX = 4096  # the catalog's limit on a check's output; Consul cuts at 4 KiB too
_NO_REASON = "Maintenance mode is enabled for this {}, but no reason was provided. This is a default message."


class LocalServices:
    """One node's registrations. `port_free` tells whether a port can be bound on this machine."""

    def __init__(
        self,
        writer: Writer,
        node: Node,
        port_free: Callable[[int], bool],
        scripts: ScriptPolicy = ScriptPolicy.OFF,
    ) -> None:
        self._writer = writer
        self.node = node
        self.home = NodeRef(node.name, node.datacenter)
        self._port_free = port_free
        self._scripts = scripts
        self._choosing_port = asyncio.Lock()
        self.on_registered: Callable[[Set[Key]], Awaitable[None]] | None = None  # after one through the API

    def services(self) -> tuple[Service, ...]:
        """This node's services, sorted by id, except the service that represents a server itself."""
        rows = self._view()[SERVICES].prefix((self.node.name,))
        return tuple([row for row in rows if row.id != SERVER_SERVICE])

    def checks(self) -> tuple[Check, ...]:
        """This node's checks, sorted by id, without the liveness check that the servers own."""
        rows = self._view()[CHECKS].prefix((self.node.name,))
        return tuple([row for row in rows if row.type])

    def service(self, service_id: str) -> Service:
        """Returns this node's service with this id. Raises UnknownService."""
        row = self._view()[SERVICES].get((self.node.name, service_id))
        if row is None or row.id == SERVER_SERVICE:
            raise UnknownService(
                f'Unknown service ID "{service_id}". '
                "Ensure that the service ID is passed, not the service name."
            )
        return row

    def check(self, check_id: str) -> Check:
        """Returns this node's health check with this id. Raises UnknownCheck."""
        row = self._view()[CHECKS].get((self.node.name, check_id))
        if row is None or not row.type:
            raise UnknownCheck(
                f'Unknown check ID "{check_id}". Ensure that the check ID is passed, not the check name.'
            )
        return row

    async def register(
        self,
        definition: bytes,
        caller: Caller,
        *,
        replace_checks: bool = False,
        is_from_here: bool = False,
        is_plain: bool = False,
        registrant: Registrant | None = None,
    ) -> str:
        """Registers a service and its sidecar atomically. Existing checks keep their status.

        `is_from_here` is True if the caller runs on this machine. Returns the instance key for the sidecar's
        credential. Raises Undecodable, InvalidDefinition, NoPortLeft, PermissionDenied, and the errors of
        Log.propose.
        """
        spec = parse_service(definition, self.home, caller)
        registrar = Registrar(caller, is_from_here, is_plain)
        specs = [spec]
        if spec.sidecar is None:
            await self._propose(specs, registrar, replace_checks, registrant)
        else:
            # A port counts as taken only after the write, so two registrations must not choose at once.
            async with self._choosing_port:
                port = self._choose_sidecar_port(spec)
                specs.append(expand_sidecar(spec, port, self.node.address, is_from_here=is_from_here))
                await self._propose(specs, registrar, replace_checks, registrant)
        if self.on_registered:
            check_ids = [check.id for part in specs for check in part.checks]
            await self.on_registered(keys_of([part.service.id for part in specs], check_ids))
        return spec.service.instance_key

    async def _propose(
        self,
        specs: list[ServiceSpec],
        registrar: Registrar,
        replace_checks: bool,
        registrant: Registrant | None,
    ) -> None:
        view = self._view()
        rows = [spec.service for spec in specs]
        new_checks = [check for spec in specs for check in spec.checks]
        authorize_register(registrar.caller, view, rows, new_checks)
        check_rows(view, self.node.address, rows, new_checks)
        self._check_script_policy(new_checks, is_plain=registrar.is_plain)
        checks = [self._preserve_status(view, check) for check in registrar.restrict(new_checks, rows, view)]
        replaced = [row.id for row in rows] if replace_checks else []
        await self._writer.propose(
            lambda stamp: register(
                stamp, self.node, rows, checks, replace_checks_of=replaced, registrant=registrant
            )
        )

    async def record_registrant(self, service_id: str, registrant: Registrant) -> None:
        """Records who has registered an instance and its sidecar. Raises what Log.propose raises."""
        registrant.service_ids.extend((service_id, sidecar_id(service_id)))
        await self._writer.propose(lambda stamp: register(stamp, self.node, registrant=registrant))

    async def register_from_files(
        self, services: Sequence[ServiceSpec], checks: Sequence[CheckSpec], tags: DefinedTags | None = None
    ) -> None:
        """Registers the definitions from local files, in batches. Existing checks keep their status.

        Raises InvalidDefinition, NoPortLeft, and what Log.propose raises.
        """
        async with self._choosing_port:
            specs = list(services)
            taken = set[int]()
            for spec in services:
                if spec.sidecar is not None:
                    port = self._choose_sidecar_port(spec, taken)
                    taken.add(port)
                    specs.append(expand_sidecar(spec, port, self.node.address))
            rows = [spec.service for spec in specs]
            all_checks = [check for spec in specs for check in spec.checks]
            all_checks += [to_check_row(spec, self.node.name) for spec in checks]
            self._check_script_policy(all_checks, local=True)
            tags = tags or DefinedTags()
            await self._register_batches([self._preserve_tags(row, tags) for row in rows], all_checks)
            await tags.save(rows, absent={row.id for row in self.services()} - {row.id for row in rows})

    def _preserve_tags(self, row: Service, defined: DefinedTags) -> Service:
        old = self._view()[SERVICES].get((row.node, row.id))
        return replace(row, tags=old.tags) if old and defined.are_unchanged(row) else row

    async def change_address(self, node: Node, lost: str) -> None:
        """Moves the registrations to the node's new address. `lost` is the old address, if the machine no
        longer has it. Raises what Log.propose raises; a retry is safe."""
        async with self._choosing_port:
            self.node = node
            services = {row.id: readdress_service(row, lost, node.address) for row in self.services()}
            checks = [
                readdress_check(check, services.get(check.service_id), lost, node.address)
                for check in self.checks()
            ]
            await self._register_batches(list(services.values()), checks)

    async def _register_batches(self, services: list[Service], checks: list[Check]) -> None:
        """Registers the services and checks in batches. Skips unchanged services with EnableTagOverride, to
        avoid overwriting the catalog's tags."""
        for some, theirs in split_into_batches(services, checks):
            view = self._view()
            changed = [
                row
                for row in some
                if not (row.enable_tag_override and same_content(row, view[SERVICES].get((row.node, row.id))))
            ]
            continued = [self._preserve_status(view, check) for check in theirs]
            await self._writer.propose(partial(register, node=self.node, services=changed, checks=continued))

    def validate_file_service(self, row: Service, *, is_new: bool) -> None:
        """Raises InvalidDefinition, InvalidCommand as the API would. For `is_new`, see `check_rows`."""
        check_rows(self._view(), LOOPBACK, [row], (), is_new=is_new)

    def validate_file_check(self, row: Check) -> None:
        """Raises InvalidDefinition if this check is not allowed in a local definition file."""
        check_rows(self._view(), self.node.address, (), [row])
        self._check_script_policy([row], local=True)

    async def deregister_many(self, service_ids: Iterable[str], check_ids: Iterable[str]) -> None:
        """Removes these services, their sidecars and these checks. Raises what Log.propose raises."""
        for service_id in service_ids:
            with suppress(UnknownService):
                await self.deregister(service_id, UNRESTRICTED)
        for check_id in check_ids:
            with suppress(UnknownCheck):
                await self.deregister_check(check_id, UNRESTRICTED)

    def _preserve_status(self, view: State, check: Check) -> Check:
        old = view[CHECKS].get((check.node, check.id))
        return replace(check, status=old.status, output=old.output, code=old.code) if old else check

    def _choose_sidecar_port(self, spec: ServiceSpec, promised: Collection[int] = ()) -> int:
        requested = spec.sidecar.service.port if spec.sidecar else 0
        if requested:
            return requested
        mine = sidecar_id(spec.service.id)
        view = self._view()
        if (old := view[SERVICES].get((self.node.name, mine))) and old.port:
            return old.port
        taken = {row.port for row in view[SERVICES].prefix((self.node.name,))}
        for port in SIDECAR_PORTS:
            if port not in taken and port not in promised and self._port_free(port):
                return port
        between = f"between {SIDECAR_PORTS[0]} and {SIDECAR_PORTS[-1]}"
        raise NoPortLeft(f"no port left for a sidecar {between}: set SidecarService.Port")

    async def deregister(self, service_id: str, caller: Caller) -> None:
        """Removes an instance, its sidecar, and the further registrations of its supervised application.

        Raises UnknownService, PermissionDenied, and what Log.propose raises.
        """
        row = self.service(service_id)
        rely_on(SERVICES, row.node, row.id)
        if not (caller.runs and caller.runs.wanted == row.entry):  # it may clean up after a revocation too
            require_service_change(caller, row)
        ids = [service_id, *further_ids(self._view(), row)]
        sidecar = self._view()[SERVICES].get((self.node.name, sidecar_id(service_id)))
        if sidecar and sidecar.proxy and sidecar.proxy.destination_service_id == service_id:
            ids.append(sidecar.id)
        await self._writer.propose(lambda stamp: deregister_services(stamp, self.node.name, ids))

    async def register_check(
        self, spec: CheckSpec, caller: Caller, *, is_from_here: bool = False, is_plain: bool = False
    ) -> None:
        """Adds a check to a service of this node, or to the node itself. `is_from_here` as in `register`.

        Raises InvalidDefinition, UnknownService, PermissionDenied, and what Log.propose raises.
        """
        if not spec.name:
            raise InvalidDefinition("Missing check name")
        if spec.service_id and (self.node.name, spec.service_id) not in self._service_keys():
            raise UnknownService(f'ServiceID "{spec.service_id}" does not exist')
        row = to_check_row(spec, self.node.name)
        view = self._view()
        authorize_register(caller, view, (), [row])
        check_rows(view, self.node.address, (), [row])
        self._check_script_policy([row], is_plain=is_plain)
        (row,) = Registrar(caller, is_from_here).restrict([row], (), view)
        row = self._preserve_status(view, row)
        await self._writer.propose(lambda stamp: register(stamp, self.node, (), [row]))
        if self.on_registered:
            await self.on_registered({Key("check", row.id)})

    def _check_script_policy(self, rows: list[Check], *, local: bool = False, is_plain: bool = False) -> None:
        """Raises InvalidDefinition for a forbidden script check. `local` is True for checks from files."""
        if any(row.definition.args for row in rows):
            if is_plain:
                raise InvalidDefinition("Scripts are disabled over plain HTTP; define the check in a file")
            check_script_policy(self._scripts, local=local)

    def _service_keys(self) -> set[tuple[str, str]]:
        return {(row.node, row.id) for row in self.services()}

    async def deregister_check(self, check_id: str, caller: Caller) -> None:
        """Removes a health check of this node.

        Raises UnknownCheck, PermissionDenied, and what Log.propose raises.
        """
        rely_on(CHECKS, self.node.name, check_id)
        require_check_write(caller, self.check(check_id))
        await self._writer.propose(lambda stamp: deregister_check(stamp, self.node.name, check_id))

    async def set_node_maintenance(self, enable: bool, reason: str, caller: Caller) -> None:
        """Turns maintenance mode on or off. Raises PermissionDenied, and what Log.propose raises."""
        caller.require("node", self.node.name, Access.WRITE)
        await self._set_maintenance(_node_maintenance_check(self.node.name, reason), enable)

    async def set_service_maintenance(
        self, service_id: str, enable: bool, reason: str, caller: Caller
    ) -> None:
        """Turns a service instance's maintenance mode on or off.

        Raises UnknownService, PermissionDenied, and what Log.propose raises.
        """
        row = self.service(service_id)
        rely_on(SERVICES, row.node, row.id)
        require_service_change(caller, row)
        await self._set_maintenance(_service_maintenance_check(row, reason), enable)

    async def _set_maintenance(self, row: Check, enable: bool) -> None:
        """Adds or removes a maintenance check. Enabling twice keeps the first reason, as in Consul.

        Only a drain's reason is replaced, because the maintenance would otherwise end with that drain.
        """
        old = self._view()[CHECKS].get((row.node, row.id))
        is_enabled = old and (old.type, old.service_id) == (row.type, row.service_id)
        follows_drain = old and old.notes == DRAIN_REASON != row.notes
        if enable and (follows_drain or not is_enabled):
            await self._writer.propose(lambda stamp: register(stamp, self.node, (), [row]))
        elif old and not enable:
            await self._writer.propose(lambda stamp: deregister_check(stamp, row.node, row.id))

    def is_kept_for_maintenance(self, check: Check) -> bool:
        """Whether `check` is a supervisor's, and an operator has put its instance into maintenance.

        To deregister that instance would end the maintenance, and its next start would put it into service.
        """
        ids = (check.service_id, sidecar_id(check.service_id))
        rows = (self._view()[CHECKS].get((check.node, SERVICE_MAINTENANCE + row_id)) for row_id in ids)
        is_supervised = check.type == "ttl" and check.name in SUPERVISOR_CHECKS
        return is_supervised and any(row and row.notes != DRAIN_REASON for row in rows)

    def ttl_check(self, check_id: str) -> Check:
        """Returns this node's TTL check with this id. Raises UnknownCheck, or NotTtl for another type."""
        row = self.check(check_id)
        if row.type != "ttl":
            raise NotTtl(f'CheckID "{check_id}" does not have associated TTL')
        return row

    async def set_status(self, check: Check, status: str, output: str, code: str = "") -> None:
        """Writes a check's status. Raises what Log.propose raises."""
        await self._writer.propose(
            lambda stamp: update_check(stamp, check.node, check.id, status, output[:OUTPUT_CHARS_MAX], code)
        )

    def instance_key(self, service_id: str) -> str:
        return instance_key(self.node.datacenter, self.node.name, service_id)

    def _view(self) -> State:
        return self._writer.view()


def to_check_row(spec: CheckSpec, node: str) -> Check:
    """Builds the catalog's Check for a standalone check definition. Raises InvalidDefinition."""
    if not spec.name:
        raise InvalidDefinition("Missing check name")
    row = spec.to_check(node, spec.service_id, spec.name, spec.name)
    return replace(row, definition=clamp_durations(row.definition))


def _node_maintenance_check(node: str, reason: str) -> Check:
    notes = reason or _NO_REASON.format("node")
    return Check(node, NODE_MAINTENANCE, "Node Maintenance Mode", CRITICAL, notes, type="maintenance")


def _service_maintenance_check(service: Service, reason: str) -> Check:
    return Check(
        service.node,
        SERVICE_MAINTENANCE + service.id,
        "Service Maintenance Mode",
        CRITICAL,
        reason or _NO_REASON.format("service"),
        service_id=service.id,
        type="maintenance",
    )
