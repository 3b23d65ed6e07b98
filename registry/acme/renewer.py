"""The leader's loops that order ACME certificates, ask when to renew them, and delete unneeded old ones."""

import asyncio
import random
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

import structlog

from ca.errors import KeyUnusable
from weft.identity.site_certificates import parse_leaf
from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError

from ..catalog.state import State
from ..catalog.tables.acme_orders import (
    ACME_ORDERS,
    ORDER_TIMEOUT_MS,
    AcmeOrder,
    acme_entries,
    get_order,
    set_acme_order,
)
from ..catalog.tables.spare_certificates import set_spare_key
from ..config_entries.acme_certificate import AcmeCertificate
from ..config_entries.ingress_parts import acme_label
from ..identity.certificate_keys import ACCOUNT, CertificateKeys
from ..mesh.gateways.ingress_bindings import certificate_users
from ..mesh.gateways.ingress_certificates import unused_spares
from ..observe.proxies import Proxies
from ..replica.port import Log
from ..replica.writer import Writer
from . import schedule

if TYPE_CHECKING:
    from .client import OrderResult


POLL_INTERVAL_S = 1.0
PROPAGATION_S = 2.0  # time for a new entry to reach the gateways, and for their load balancer to find them
WRITES_MAX = 30  # tries to store a result, a second apart, so that an election costs no certificate

log = structlog.get_logger(__name__)


class Renewer:
    def __init__(self, replica: Log, writer: Writer, keys: CertificateKeys, proxies: Proxies) -> None:
        self._log = replica
        self._writer = writer
        self._keys = keys
        self._proxies = proxies

    def start(self, tasks: Tasks) -> None:
        """Starts the loops that order certificates, fetch renewal information and delete unused spares.

        Each loop has its own task, so that an unresponsive ACME server blocks no other loop.
        """
        for name, duty in (
            ("ACME certificates", self.order_next_due),
            ("ACME renewal information", self.refresh_renewal_info),
            ("spare certificates", self.delete_spares),
        ):
            tasks.spawn_loop(partial(self._run_leader_loop, name, duty), name)

    async def _run_leader_loop(self, name: str, duty: Callable[[], Awaitable[None]]) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                if self._log.status().is_leader:
                    await duty()
            except WeftError as error:
                log.warning("certificate task failed; retrying", task=name, error=str(error))

    async def delete_spares(self) -> None:
        """Deletes the spare certificates that no host needs any more.

        A spare is a gateway's former certificate, kept until its hosts have a new one. It must also be
        unneeded at a time that ignores recent clock jumps, so that a clock that has jumped ahead deletes no
        spare that is still in use.
        """
        times = self._writer.now_ms() / 1000, self._writer.settled_time_ms() / 1000
        for spare in unused_spares(self._writer.view(), *times):
            await self._writer.propose(partial(set_spare_key, row=spare, private_key=""))

    async def refresh_renewal_info(self) -> None:
        """Asks the authority when to renew each certificate (RFC 9773)."""
        for entry in acme_entries(self._writer.view()):
            state = self._writer.view()
            row = get_order(state, entry.name)
            is_wanted = schedule.needs_renewal_info(entry, row, self._writer.now_ms())
            if not (is_wanted and acme_label(row.name) in certificate_users(state)):
                continue
            advice = await _fetch_renewal_info(entry, row.chain)
            if advice.error:
                log.warning("failed to fetch ACME renewal info", certificate=row.name, error=advice.error)
            if (current := get_order(self._writer.view(), row.name)).chain == row.chain:
                updated = schedule.apply_renewal_info(current, advice, random.random(), self._writer.now_ms())
                await self._save_order(updated)

    async def order_next_due(self) -> None:
        """Orders the due certificate that has waited longest. Raises the errors of `Log.propose`."""
        state = self._writer.view()
        now_ms = self._writer.now_ms()
        rows = [(entry, get_order(state, entry.name)) for entry in acme_entries(state)]
        if not rows:
            return
        for entry, row in rows:
            if row.is_running:  # but not here, since this method awaits its orders
                log.warning("certificate order interrupted", certificate=row.name, attempt=row.attempts)
                await self._save_order(schedule.mark_interrupted(entry, row))
                return
        users = certificate_users(state)
        due = []
        for entry, row in sorted(rows, key=lambda pair: pair[1].tried_ms):
            has_key = self._decrypt_key(state, acme_label(row.name), row.private_key)
            if acme_label(row.name) not in users or (
                has_key and not schedule.needs_order(entry, row, now_ms)
            ):
                if row.error or row.aside:  # the failing edit was reverted
                    await self._save_order(schedule.without_failures(row))
            elif hosts := schedule.hosts_to_order(entry, row, now_ms):
                due.append((entry, row, hosts))
        answering = await self._challenge_gateways() if due else set()
        for entry, row, hosts in due:
            if answering & users[acme_label(row.name)]:
                await self._order_certificate(state, entry, row, hosts)
                return
            if (row.chain or row.is_leaked) and not row.error:
                await self._save_order(replace(row, error="no gateway runs that could answer the authority"))

    async def _challenge_gateways(self) -> set[str]:
        """Returns the connected services whose proxies all get the ACME challenges."""
        proxies = [connection.proxy for connection in (await self._proxies.list_all())[0]]
        return {proxy.service for proxy in proxies} - {proxy.service for proxy in proxies if proxy.is_too_old}

    def _decrypt_key(self, state: State, label: str, sealed: str) -> str:
        with suppress(KeyUnusable):
            return self._keys.open(state, label, sealed)
        return ""

    async def _save_order(self, row: AcmeOrder) -> None:
        await self._writer.propose(partial(set_acme_order, row=row))

    async def _order_certificate(
        self, state: State, entry: AcmeCertificate, row: AcmeOrder, hosts: list[str]
    ) -> None:
        await _load_client()
        from . import client

        # All entries share one account, since an authority limits new accounts too.
        orders = row, *state[ACME_ORDERS].values()
        accounts = (self._decrypt_key(state, ACCOUNT, order.account_key) for order in orders)
        account = next(filter(None, accounts), "") or client.new_key()
        sealed = self._keys.seal(state, ACCOUNT, account)
        row = replace(row, account_key=sealed, thumbprint=client.thumbprint(account))
        await self._save_order(row := schedule.mark_started(entry, row, self._writer.now_ms()))
        log.info("ordering a certificate", certificate=entry.name, attempt=row.attempts)
        is_renewal = not schedule.issued_hosts(entry, row).isdisjoint(hosts)
        outcome = await _place_order(entry, hosts, account, row.chain if is_renewal else "")
        for _ in range(WRITES_MAX - 1):
            with suppress(WeftError):
                return await self._record_result(entry, hosts, row.tried_ms, outcome)
            await asyncio.sleep(POLL_INTERVAL_S)
        return await self._record_result(entry, hosts, row.tried_ms, outcome)

    async def _record_result(
        self, entry: AcmeCertificate, hosts: list[str], tried_ms: int, outcome: OrderResult
    ) -> None:
        state = self._writer.view()
        now_ms = self._writer.now_ms()
        row = get_order(state, entry.name)
        # A former leader's result counts until the next order begins.
        if row.tried_ms != tried_ms or not (row.is_running or row.error == schedule.INTERRUPTED):
            return
        if parse_leaf(outcome.chain).not_after * 1000 > now_ms:
            key = self._keys.seal(state, acme_label(row.name), outcome.key)
            await self._save_order(schedule.mark_issued(entry, row, hosts, outcome.chain, key, now_ms))
            log.info("certificate issued", certificate=row.name)
            return
        error = outcome.error or "the new certificate has expired already; check the servers' clocks"
        if suspects := schedule.hosts_to_exclude(entry, row, hosts, outcome.blamed):
            row = schedule.exclude_hosts(row, hosts, suspects, error, outcome.retry_after_ms, now_ms)
        else:
            row = schedule.mark_failed(row, error, outcome.retry_after_ms, now_ms)
        await self._save_order(row)
        pause_s = (row.pause_ms or row.aside_pause_ms) // 1000
        log.warning("certificate order failed", certificate=row.name, error=row.problem, pause_s=pause_s)


async def _load_client() -> None:
    await asyncio.to_thread(import_module, ".client", __package__)  # too slow for the loop


async def _place_order(entry: AcmeCertificate, hosts: list[str], account: str, replaced: str) -> OrderResult:
    from . import client

    await asyncio.sleep(PROPAGATION_S)
    order = partial(client.place_order, entry, hosts, account, replaced)
    outcome = await _run_in_thread(order, ORDER_TIMEOUT_MS / 1000 - 2 * PROPAGATION_S)
    return outcome or client.OrderResult(
        error=f"{entry.directory} has not finished the order in {ORDER_TIMEOUT_MS // 1000} s"
    )


async def _fetch_renewal_info(entry: AcmeCertificate, chain: str) -> schedule.RenewalInfo:
    await _load_client()
    from . import client

    fetch = partial(client.fetch_renewal_info, entry, chain)
    advice = await _run_in_thread(fetch, 2 * client.REQUEST_TIMEOUT_S)
    return advice or schedule.RenewalInfo(error=f"{entry.directory} does not answer", is_temporary=True)


async def _run_in_thread[T](work: Callable[[threading.Event], T], limit_s: float) -> T | None:
    """Runs `work` in a new thread, and returns its result, or None after `limit_s` seconds.

    The event passed to `work` is set when the caller stops waiting. The thread is a daemon, so that an
    unresponsive ACME server cannot delay this process's exit.
    """
    stop = threading.Event()
    result = Future[T]()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(work(stop))
        except Exception as error:
            result.set_exception(error)

    try:
        async with asyncio.timeout(limit_s):
            threading.Thread(target=run, name="acme", daemon=True).start()
            return await asyncio.wrap_future(result)
    except TimeoutError:
        return None
    finally:
        stop.set()
