"""Runs this node's interval, TTL and alias checks, and deregisters services that stay critical."""

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial

import structlog

from weft.host.shortage import raise_if_short_of_sockets
from weft.kernel.aio import Tasks, time_to_next_tick
from weft.kernel.clock import Clock
from weft.kernel.codes import Code
from weft.kernel.errors import WeftError
from weft.kernel.pacing import LoopLag
from weft.kernel.troubles import TROUBLES, Fault, Part, Trouble
from weft.protocol.check_outputs import cannot_probe, ttl_expired

from ..acl.caller import UNRESTRICTED, DeniedByDownPolicy
from ..catalog.tables.checks import CHECKS, CRITICAL, PASSING, Check, is_maintenance
from ..catalog.tables.nodes import watch_node
from ..catalog.tables.services import watch_service
from ..errors import CommandRefused, NoServers
from ..mesh.absence import is_due_to_absence
from ..replica.port import Log
from ..replica.ticker import TIMER_MIN_S
from . import alias
from .addresses import registered_hosts
from .alias_permissions import PermissionLookup
from .errors import ProbeCannotRun, UnknownService
from .probes import Prober
from .registrations import OUTPUT_CHARS_MAX, LocalServices
from .sidecar_listening import CONNECT_EVERY, is_sidecar_listening
from .status import CheckResult, Tracker

log = structlog.get_logger(__name__)

REAP_INTERVAL_S = 10.0
"""How often DeregisterCriticalServiceAfter is checked. That setting is at least a minute."""
LATE_PROBE_S = 0.5  # a probe that fails while this process is so late gets a second attempt
RETRY_S = 1.0  # the wait before retrying a failed write of a check's status
VERDICT_KEPT_S = 30.0  # how long a check that cannot run keeps its status
PROBE_RETRY_S = 5.0  # the longest wait before such a check is tried again
FIRST_PROBE_WITHIN_S = 1.0  # the longest delay of a first probe, so that a new instance turns healthy soon
# Frequent TCP checks, such as those of sidecars, probe together while a node has few checks. Waking up costs
# several times as much as such a probe.
TOGETHER_INTERVAL_S_MAX = 1.0
TOGETHER_CHECKS_MAX = 64
# How long a TTL check's expiry is delayed while an update's token is still being looked up. The lookup may
# have to fail over to another server, which takes 3 s.
TTL_GRACE_S = 6.0
TTL_POLL_S = 0.05
ALIAS_RECHECK_S = 300.0
REMOTE_POLL_S = 5.0  # how often an alias check of another node polls the servers
RemoteAliasProbe = Callable[[Check], Awaitable[CheckResult | None]]
"""Evaluates an alias check that follows another node. Returns None if no server answers."""


@dataclass(slots=True)
class _Running:
    check: Check
    tracker: Tracker
    renewed: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None
    silent_s: float = 0.0  # the process's downtime, which counts against the first TTL
    reports_under_way: int = 0
    is_changed: bool = False  # the definition has changed, so the status is out of date


class CheckRunner:
    """Runs the health checks that are registered with `agent`, and writes their results to the catalog.

    `random` returns a number in [0, 1). `rights` authorises alias checks. `elsewhere` evaluates alias checks
    of other nodes if `replica` holds only this node. `away_s` is how long this process was down before it
    started. `in_contact_s` returns for how long it has been able to accept TTL updates; no TTL check expires
    until that is a full TTL.
    """

    def __init__(
        self,
        replica: Log,
        agent: LocalServices,
        prober: Prober,
        clock: Clock,
        random: Callable[[], float],
        rights: PermissionLookup,
        elsewhere: RemoteAliasProbe | None = None,
        away_s: float = 0.0,
        lag: LoopLag | None = None,
        in_contact_s: Callable[[], float] = lambda: math.inf,
    ) -> None:
        self._in_contact_s = in_contact_s
        self._lag = lag or LoopLag()
        self._rights = rights
        self._elsewhere = elsewhere
        self._log = replica
        self._agent = agent
        self._prober = prober
        self._clock = clock
        self._random = random
        self._tasks = Tasks()
        self._running: dict[str, _Running] = {}
        self._away_s = away_s
        self._synced_index = -1
        self._synced: dict[str, Check] = {}  # the rows at that index, by id

    async def run(self) -> None:
        key = watch_node(self._agent.node.name)
        while True:
            self.sync()
            await self._reap_critical_services()
            until = self._clock.monotonic() + REAP_INTERVAL_S
            while (left_s := until - self._clock.monotonic()) > TIMER_MIN_S:
                await self._log.wait((key,), self._synced_index, left_s)
                self.sync()

    async def close(self) -> None:
        await self._tasks.close()

    def sync(self) -> None:
        """Starts, restarts and stops checks to match the catalog."""
        if (index := self._log.view().index) == self._synced_index:
            return
        before = self._synced
        rows = {row.id: row for row in self._agent.checks()}
        self._synced_index = index
        self._synced = rows
        for check_id in before.keys() - rows.keys():
            self._stop(check_id)
        for row in [row for check_id, row in rows.items() if before.get(check_id) is not row]:
            running = self._running.get(row.id)
            if is_maintenance(row):
                self._stop(row.id)
            elif running is None or _restart_key(row) != _restart_key(running.check):
                self._stop(row.id)
                self._start(row, is_changed=running is not None)
        self._away_s = 0.0

    def _stop(self, check_id: str) -> None:
        running = self._running.pop(check_id, None)
        if running and running.task:
            running.task.cancel()

    def _start(self, row: Check, *, is_changed: bool) -> None:
        running = _Running(row, Tracker.from_check(row, self._clock.monotonic()), silent_s=self._away_s)
        running.is_changed = is_changed
        by_type = {"ttl": self._run_ttl_check, "alias": self._run_alias_check}
        work = by_type.get(row.type, self._run_interval_check)
        self._running[row.id] = running
        running.task = self._tasks.spawn_loop(partial(work, running), f"check {row.id}")

    def with_latest_output(self, check: Check) -> Check:
        """Returns `check` with the output of its last probe, which may not be in the catalog yet."""
        running = self._running.get(check.id)
        return replace(check, output=running.tracker.output, code=running.tracker.code) if running else check

    def seconds_since_pass(self, check: Check) -> float | None:
        """Seconds since the check last passed, or None if it has not passed in this process."""
        running = self._running.get(check.id)
        passed_at = running.tracker.passed_at if running else None
        return None if passed_at is None else self._clock.monotonic() - passed_at

    @contextmanager
    def defer_ttl_expiry(self, check_id: str) -> Iterator[None]:
        """Keeps a TTL check from expiring during an update. Vault updates only 0.1 s before expiry.

        An update that fails only because no server can check its token sets no status. But it shows that the
        check is not abandoned, so it restarts the TTL and the time until deregistration.
        """
        running = self._running.get(check_id)
        if running:
            running.reports_under_way += 1
        try:
            yield
        except NoServers, DeniedByDownPolicy:
            if running and running.check.type == "ttl":
                running.renewed.set()
                running.tracker.critical_since = None
            raise
        finally:
            if running:
                running.reports_under_way -= 1

    async def update_ttl(self, check_id: str, status: str, output: str, *, is_alive: bool = False) -> None:
        """Updates a TTL check's status. `is_alive` restarts the time until deregistration.
        Raises UnknownCheck, NotTtl, and the errors of Log.propose."""
        row = self._agent.ttl_check(check_id)
        if row.id not in self._running or _restart_key(row) != _restart_key(self._running[row.id].check):
            self.sync()
        running = self._running[row.id]
        running.renewed.set()
        if is_alive:
            running.tracker.critical_since = None
        if self._record_result(running, CheckResult(status, output[:OUTPUT_CHARS_MAX])):
            await self._write_status(running)

    def _record_result(self, running: _Running, outcome: CheckResult) -> bool:
        """Records a result, and returns whether it must be written to the catalog. First rereads the stored
        status, because a registration may have restored an older one."""
        if stored := self._log.view()[CHECKS].get((running.check.node, running.check.id)):
            running.tracker.written_status = stored.status
        return running.tracker.observe(outcome, self._clock.monotonic())

    async def _write_status(self, running: _Running) -> None:
        status = running.tracker.status
        output = running.tracker.output
        code = running.tracker.code
        await self._agent.set_status(running.check, status, output, code)
        running.tracker.mark_written(status, output, self._clock.monotonic(), code)

    async def _record_and_write(self, running: _Running, outcome: CheckResult) -> bool:
        """Records a result. Returns False if a necessary write failed."""
        bounded = replace(outcome, output=outcome.output[:OUTPUT_CHARS_MAX])
        before = running.tracker.status
        if not self._record_result(running, bounded):
            return True
        try:
            await self._write_status(running)
        except CommandRefused:
            return True  # deregistered meanwhile: `sync` ends this task
        except WeftError as error:
            log.warning("failed to write check status", check=running.check.id, error=str(error))
            return False
        after = running.tracker.status
        output = bounded.output[:200]
        log.info("health check updated", check=running.check.id, status=after, previous=before, output=output)
        return True

    async def _run_interval_check(self, running: _Running) -> None:
        """Runs an interval check. A random offset spreads the probes of checks that start together."""
        interval_s = running.check.definition.interval_ms / 1000
        pause_s = 0.0 if running.is_changed else self._random() * min(interval_s, FIRST_PROBE_WITHIN_S)
        spread_s = self._random() * interval_s
        outcome = CheckResult(CRITICAL, "")
        for turn in itertools.count():
            await asyncio.sleep(pause_s)
            if not (
                turn % CONNECT_EVERY and outcome.status == PASSING and is_sidecar_listening(running.check)
            ):
                outcome = await self._probe_when_possible(running, min(interval_s, PROBE_RETRY_S))
            await self._record_and_write(running, outcome)
            pause_s = spread_s or interval_s
            spread_s = 0.0
            is_frequent = running.check.type == "tcp" and interval_s <= TOGETHER_INTERVAL_S_MAX
            if is_frequent and outcome.status == PASSING and len(self._running) <= TOGETHER_CHECKS_MAX:
                pause_s = time_to_next_tick(interval_s)

    async def _probe_when_possible(self, running: _Running, retry_s: float) -> CheckResult:
        """Returns the result of the first probe that can run.

        Until then, the check keeps its status for VERDICT_KEPT_S, and then counts like one of a lost agent.
        """
        source = object()
        kept_until = None
        try:
            while True:
                try:
                    return await self._probe(running.check)
                except ProbeCannotRun as error:
                    cause = str(error)
                now = self._clock.monotonic()
                if kept_until is None:
                    kept_until = now + VERDICT_KEPT_S
                    log.warning("background task failed; retrying", check=running.check.id, error=cause)
                TROUBLES.set_for(source, [Trouble(Part.TASK, Fault.FAILING, f"health checks: {cause}")])
                running.tracker.critical_since = None  # only probes that run may deregister a service
                if now >= kept_until and running.tracker.observe_absence(cannot_probe(cause)):
                    with suppress(WeftError):  # the next turn writes it again
                        await self._write_status(running)
                await asyncio.sleep(retry_s)
        finally:
            if kept_until is not None:
                TROUBLES.set_for(source, ())

    async def _probe(self, check: Check) -> CheckResult:
        hosts = registered_hosts(self._log.view(), check) if check.from_elsewhere else ()
        lost_s = self._lag.total_lag_s()
        outcome = await self._prober.probe(check, hosts)
        if outcome.status == CRITICAL and self._lag.total_lag_s() - lost_s > LATE_PROBE_S:
            return await self._prober.probe(check, hosts)
        return outcome

    async def _run_ttl_check(self, running: _Running) -> None:
        ttl_s = running.check.definition.ttl_ms / 1000
        left_s = max(0.0, ttl_s - running.silent_s)
        running.silent_s = 0.0  # it must not count again if this loop is restarted
        # Nobody could report while this process was down. So the mesh takes that part of the TTL as unknown.
        excused_s = 0.0 if _has_failed(running) else ttl_s - left_s
        while True:
            try:
                async with self._lag.timeout(left_s):
                    await running.renewed.wait()
            except TimeoutError:
                for _ in range(round(TTL_GRACE_S / TTL_POLL_S)):
                    if running.renewed.is_set() or not running.reports_under_way:
                        break
                    await asyncio.sleep(TTL_POLL_S)
                if (left_s := ttl_s - self._in_contact_s()) > 0:
                    excused_s = 0.0
                    await asyncio.sleep(TTL_POLL_S)
                    continue
                if _is_short_of_sockets() and not _has_failed(running):  # no report could get in
                    excused_s = ttl_s
                    running.tracker.critical_since = None
                code = Code.AGENT_AWAY if excused_s else Code.TTL_EXPIRED
                expired = CheckResult(CRITICAL, ttl_expired(is_agent_away=bool(excused_s)), code)
                while not (running.renewed.is_set() or await self._record_and_write(running, expired)):  # noqa: ASYNC110 - a retry
                    await asyncio.sleep(RETRY_S)
                if excused_s:
                    left_s, excused_s = excused_s, 0.0
                    continue
                await running.renewed.wait()
            running.renewed.clear()
            left_s = ttl_s
            excused_s = 0.0

    async def _run_alias_check(self, running: _Running) -> None:
        if self._elsewhere and running.check.definition.alias_node not in ("", self._agent.node.name):
            return await self._run_remote_alias(running, self._elsewhere)
        while True:
            may = await self._rights(running.check)
            if may is None:
                await asyncio.sleep(REMOTE_POLL_S)
                continue
            view = self._log.view()
            outcome, keys = alias.evaluate(view, running.check, may)
            written = await self._record_and_write(running, outcome)
            check = running.check
            own = watch_service(check.service_name) if check.service_id else watch_node(check.node)
            await self._log.wait((*keys, own), view.index, ALIAS_RECHECK_S if written else RETRY_S)

    async def _run_remote_alias(self, running: _Running, probe: RemoteAliasProbe) -> None:
        while True:
            if outcome := await probe(running.check):
                await self._record_and_write(running, outcome)
            await asyncio.sleep(REMOTE_POLL_S * (0.5 + self._random()))

    async def _reap_critical_services(self) -> None:
        now = self._clock.monotonic()
        due = {
            running.check.service_id
            for running in self._running.values()
            if running.check.service_id
            and running.tracker.should_deregister(now)
            and not self._agent.is_kept_for_maintenance(running.check)
        }
        for service_id in sorted(due):
            try:
                await self._agent.deregister(service_id, UNRESTRICTED)
                log.warning("service removed: critical for too long", service=service_id)
            except UnknownService, CommandRefused:
                continue
            except WeftError as error:
                log.warning("failed to deregister a critical service", service=service_id, error=str(error))


def _has_failed(running: _Running) -> bool:
    """Whether the check is critical for another reason than the absence of this process."""
    tracker = running.tracker
    latest = replace(running.check, status=tracker.status, output=tracker.output, code=tracker.code)
    return latest.status == CRITICAL and not is_due_to_absence(latest)


def _is_short_of_sockets() -> bool:
    try:
        raise_if_short_of_sockets()
    except OSError:
        return True
    return False


def _restart_key(check: Check) -> tuple[object, ...]:
    return check.definition, check.type, check.service_id, check.from_elsewhere, check.registered_by
