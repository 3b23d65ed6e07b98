"""Keeps an instance's ports closed to other machines, except those that are public or permissive."""

import asyncio
import contextlib
import hashlib
import math
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence

import structlog

from sidecar.config.snapshot import Snapshot
from weft.api_client.dev_mesh import is_dev_mesh
from weft.host.listening import listeners
from weft.kernel.addresses import is_loopback, port_of
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.readiness import PLAINTEXT_PORTS

from ..ports import holder
from ..ports.firewall import CLOSED_PREFIX, Closure, Firewall, Gate
from ..ports.leftovers import clear_leftovers
from ..ports.outside_calls import ports_in_use
from .instance import Registration
from .own_sidecar import OwnSidecar
from .upstream_guards import UpstreamGuards

REFRESH_S = 5.0  # how soon a flushed table returns, or a change of the holder is noticed
ID_CHARS_MAX = 200  # a table's name has at most 255

log = structlog.get_logger(__name__)


class ClosedPorts:
    """Under Weft's unit with the key `unit_key`, it asks the machine's holder. Otherwise it loads the rule.

    `foreign_listeners` returns the inodes of the sockets that listened before a runner's application.
    It also drives the guards of the upstreams, which admit only `upstream_users`.
    """

    def __init__(
        self,
        registration: Registration,
        sidecar: OwnSidecar,
        unit_key: str,
        foreign_listeners: Callable[[], frozenset[int]],
        upstream_users: frozenset[int],
    ) -> None:
        self._closure: Closure | None = None  # until the first attempt
        self._registration = registration
        self._sidecar = sidecar
        self._unit_key = unit_key
        self._foreign_listeners = foreign_listeners
        self._firewall: Firewall | None = None
        has_application = bool(registration.instance.port and not registration.instance.kind)
        self._is_own = has_application and not unit_key
        self._has_begun = has_application and bool(unit_key)
        self._has_configuration = False
        self._has_ended = False
        self._is_dev = False
        self._spared: frozenset[int] = frozenset()  # they were in use before this process, and stay open
        self._inherited: frozenset[int] = frozenset()  # an earlier process has closed them
        self._permissive: frozenset[int] | None = None  # None until the first configuration
        self._gates: frozenset[Gate] = frozenset()  # permissive, but only past the sidecar's guards
        self._applied: object = None
        self._applied_at = -math.inf
        self._closed: frozenset[int] = frozenset()
        self._changing = asyncio.Lock()
        self._has_users = bool(upstream_users)
        self._upstreams = UpstreamGuards(sidecar, upstream_users, unit_key, self._name)

    async def begin(self, *, is_new: bool = False, is_successor: bool = False) -> None:
        """Call it before the application starts. Repeat it if the registry may not have answered yet.

        `is_new`: the application may run already, and nothing has closed its ports. A successor closes no
        port that its predecessor has left open.
        """
        if not self._unit_key and (self._is_own or self._has_users):
            await asyncio.to_thread(self._clear_leftovers)
        if not self._is_own:
            return
        if await asyncio.to_thread(is_dev_mesh, self._registration.api):
            self._is_dev = True
        async with self._changing:
            if (is_new or is_successor) and not (self._has_begun or self._is_dev):
                await asyncio.to_thread(self._spare_open_ports, is_successor)
            if is_new and self._permissive is None:
                self._permissive = frozenset()
            self._has_begun = True
        await self.refresh()

    async def follow(self, snapshot: Snapshot) -> None:
        """Returns once the rule fits this configuration, so that its confirmation covers the rule."""
        self._has_configuration = True
        has_guard = dict(self._permissive_in(snapshot))
        self._permissive = frozenset(gate.port for gate in has_guard if not has_guard[gate])
        self._gates = frozenset(filter(has_guard.get, has_guard))
        self._spared -= {
            gate.port for gate in has_guard
        }  # their callers are known, and strict mode ends them
        await self._upstreams.apply()
        await self._apply(is_due=False)

    async def refresh(self) -> None:
        if snapshot := self._sidecar.snapshot:
            await self.follow(snapshot)
        await self._apply(is_due=time.monotonic() - self._applied_at >= REFRESH_S)

    def unguarded(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Returns the application's `addresses` that other machines reach unasked, as far as is known."""
        if self._closure is None:
            return ()
        return tuple(address for address in addresses if port_of(address) not in self._closure.guarded)

    def obstacle_to(self, addresses: Sequence[str]) -> str:
        """Returns why one of these has stayed open although Weft has to close it, or ""."""
        if self._closure is None or self._closure.ports.isdisjoint(map(port_of, addresses)):
            return ""
        return self._closure.problem

    async def end(self, *, is_last: bool, has_application_ended: bool = False) -> None:
        """`is_last`: no supervisor follows. Even then the rule stays while it may guard an application."""
        await self._upstreams.end(is_for_good=is_last and has_application_ended)
        async with self._changing:
            self._has_ended = True  # a replaced sidecar still gets configurations
            may_have_rule = is_last and self._is_own and not self._is_dev
            if self._firewall or may_have_rule:
                with contextlib.suppress(EnvironmentProblem):
                    await asyncio.to_thread(self._end, is_last, has_application_ended)

    def _end(self, is_last: bool, has_application_ended: bool) -> None:
        firewall = self._own_firewall()
        if is_last:
            has_joined = self._has_configuration or bool(self._inherited)  # a failed start leaves nothing
            may_guard = has_joined and not has_application_ended
            kept = _listening_beyond_loopback(firewall.closed() if may_guard else ())
            firewall.close_only(kept)
            if kept:
                remedy = f"nft delete table inet {CLOSED_PREFIX}{self._name}"
                log.warning(
                    "ports stay closed while the application listens", ports=sorted(kept), remedy=remedy
                )
        firewall.release()

    @property
    def _private(self) -> frozenset[int]:
        instance = self._registration.instance
        # The sidecar may listen at the machine's address, with the number of an application's port.
        return frozenset(instance.ports) - {*instance.public_ports, instance.sidecar_port}

    @property
    def _name(self) -> str:
        readable = re.sub("[^A-Za-z0-9.-]", "_", self._registration.instance.id[:ID_CHARS_MAX])
        digest = hashlib.sha256(self._registration.name.encode(errors="replace")).hexdigest()
        return f"{readable}.{digest[:8]}"

    def _own_firewall(self) -> Firewall:
        self._firewall = self._firewall or Firewall(self._name)
        return self._firewall

    def _clear_leftovers(self) -> None:
        """A port on which a program listens beyond loopback stays closed, because the rule may guard that."""
        ports = frozenset(self._registration.instance.ports)
        clear_leftovers(self._name, ports - _listening_beyond_loopback(ports))

    def _spare_open_ports(self, is_successor: bool) -> None:
        with contextlib.suppress(EnvironmentProblem):
            self._inherited = self._own_firewall().closed()
        open_ports = _listening_beyond_loopback(self._private - self._inherited)
        self._spared = open_ports if is_successor else ports_in_use(open_ports)

    def _permissive_in(self, snapshot: Snapshot) -> Iterator[tuple[Gate, bool]]:
        """Yields each plaintext address, and whether it has a JWT requirement or an authoriser.

        Such a port opens only at that address, and only while the sidecar listens there.
        """
        for port in (snapshot.inbound, *snapshot.inbound.other_ports.values()):
            if port.plaintext is None:
                continue
            has_guard = bool(port.admission.jwt or port.admission.ext_authz)
            if not has_guard or self._has_listener(port.plaintext.port):
                yield Gate.of(port.plaintext.host, port.plaintext.port), has_guard

    def _has_listener(self, port: int) -> bool:
        rows = self._sidecar.readiness().get(PLAINTEXT_PORTS, ())
        return any(row["port"] == port and row["open"] for row in rows)

    async def _apply(self, *, is_due: bool) -> None:
        async with self._changing:
            if not self._has_begun or self._has_ended or self._permissive is None:
                return
            wanted = self._private, self._permissive, self._gates, self._is_dev
            if wanted == self._applied and not is_due:
                return
            self._closure = await asyncio.to_thread(self._load, self._private, self._permissive, self._gates)
            self._applied = wanted
            self._applied_at = time.monotonic()
            closed = self._closure.guarded - self._permissive
            if closed != self._closed and not self._closure.problem:
                log.info("ports closed to other machines", ports=sorted(closed))
                self._closed = closed

    def _load(self, private: frozenset[int], permissive: frozenset[int], gates: frozenset[Gate]) -> Closure:
        if self._unit_key:
            return holder.ask(self._unit_key, permissive | {self._registration.instance.sidecar_port}, gates)
        if self._is_dev and self._firewall is None:
            return Closure()
        of_others = _listening_beyond_loopback(private, self._foreign_listeners())
        ports = frozenset() if self._is_dev else private - self._spared - of_others
        try:
            self._own_firewall().close_only(ports - permissive, gates)
        except EnvironmentProblem as error:
            return Closure(ports, str(error))
        return Closure(ports)


def _listening_beyond_loopback(ports: Iterable[int], inodes: frozenset[int] | None = None) -> frozenset[int]:
    """With `inodes`, only those sockets count."""
    return frozenset(
        port
        for port in ports
        for listener in listeners(port)
        if not is_loopback(listener.host) and (inodes is None or listener.inode in inodes)
    )
