"""The leader's loop that orders certificates, one at a time."""

import asyncio
import threading
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

import structlog

from ca.errors import KeyUnusable
from weft.kernel.errors import WeftError
from weft.kernel.peers import FILTERS

from ..catalog.state import State
from ..catalog.tables.acme_orders import (
    ACME_ORDERS,
    ORDER_MS,
    AcmeOrder,
    acme_entries,
    order_of,
    set_acme_order,
)
from ..config_entries.acme_certificate import AcmeCertificate
from ..config_entries.ingress_parts import acme_label
from ..identity.certificate_keys import ACCOUNT, CertificateKeys
from ..mesh.gateways.ingress_bindings import certificate_users
from ..observe.proxies import Proxies
from ..replica.port import Log
from ..replica.writer import Writer
from . import schedule

if TYPE_CHECKING:
    from .client import Outcome

LOOK_S = 1.0
SETTLE_S = 2.0  # time for a new entry to reach the gateways, and for their load balancer to find them
WRITES_MAX = 30  # tries to store a result, a second apart, so that an election costs no certificate

log = structlog.get_logger(__name__)


class Renewer:
    def __init__(self, replica: Log, writer: Writer, keys: CertificateKeys, proxies: Proxies) -> None:
        self._log = replica
        self._writer = writer
        self._keys = keys
        self._proxies = proxies

    async def run(self) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                if self._log.status().is_leader:
                    await self.look()
            except WeftError as error:
                log.warning("certificate not ordered", reason=str(error))

    async def look(self) -> None:
        """Orders the due certificate that has waited longest. Raises the errors of `Log.propose`."""
        state, now_ms = self._writer.view(), self._writer.now_ms()
        rows = [(it, order_of(state, it.name)) for it in acme_entries(state)]
        if not rows or any(row.runs_at(now_ms) for _, row in rows):
            return
        users, due = certificate_users(state), []
        for entry, row in sorted(rows, key=lambda it: it[1].tried_ms):
            has_key = self._opened(state, acme_label(row.name), row.private_key)
            if acme_label(row.name) not in users or (has_key and not schedule.is_wanted(entry, row, now_ms)):
                if row.error:  # the change that had failed is taken back
                    await self._store(replace(row, error=""))
            elif schedule.may_try(entry, row, now_ms):
                due.append((entry, row))
        answering = await self._answering() if due else set()
        for entry, row in due:
            if answering & users[acme_label(row.name)]:
                await asyncio.to_thread(import_module, ".client", __package__)  # too slow for the loop
                await self._order(state, entry, row)
                return
            if row.chain and not row.error:
                await self._store(replace(row, error="no gateway runs that could answer the authority"))

    async def _answering(self) -> set[str]:
        """The gateways that run, and have no replica that is too old for challenges."""
        proxies = [it.proxy for it in (await self._proxies.everywhere())[0]]
        return {it.service for it in proxies} - {it.service for it in proxies if FILTERS not in it.features}

    def _opened(self, state: State, label: str, sealed: str) -> str:
        with suppress(KeyUnusable):
            return self._keys.open(state, label, sealed)
        return ""

    async def _store(self, row: AcmeOrder) -> None:
        await self._writer.propose(partial(set_acme_order, row=row))

    async def _order(self, state: State, entry: AcmeCertificate, row: AcmeOrder) -> None:
        from . import client

        # All entries share one account, since an authority limits new accounts too.
        accounts = (
            self._opened(state, ACCOUNT, it.account_key) for it in (row, *state[ACME_ORDERS].values())
        )
        account = next(filter(None, accounts), "") or client.new_key()
        row = replace(
            row, account_key=self._keys.seal(state, ACCOUNT, account), thumbprint=client.thumbprint(account)
        )
        await self._store(row := schedule.begun(entry, row, self._writer.now_ms()))
        log.info("ordering a certificate", certificate=entry.name, attempt=row.attempts)
        outcome = await _placed(entry, account)
        for _ in range(WRITES_MAX - 1):
            with suppress(WeftError):
                return await self._record(entry, row.tried_ms, outcome)
            await asyncio.sleep(LOOK_S)
        return await self._record(entry, row.tried_ms, outcome)

    async def _record(self, entry: AcmeCertificate, tried_ms: int, outcome: "Outcome") -> None:
        state, now_ms = self._writer.view(), self._writer.now_ms()
        row = order_of(state, entry.name)
        if row.tried_ms != tried_ms or not row.is_running:
            return
        if outcome.not_after_ms <= now_ms:
            error = outcome.error or "the new certificate has ended already; check the servers' clocks"
            await self._store(row := schedule.failed(row, error, outcome.retry_after_ms, now_ms))
            log.warning(
                "certificate not issued", certificate=row.name, reason=row.error, pause_s=row.pause_ms // 1000
            )
        else:
            key = self._keys.seal(state, acme_label(row.name), outcome.key)
            await self._store(schedule.issued(entry, row, outcome.chain, key, outcome.not_after_ms, now_ms))
            log.info("certificate issued", certificate=row.name)


async def _placed(entry: AcmeCertificate, account: str) -> "Outcome":
    """Runs the order in a daemon thread, so that a silent authority cannot delay the server's end."""
    from . import client

    stop, result = threading.Event(), Future[client.Outcome]()
    result.set_running_or_notify_cancel()
    try:
        async with asyncio.timeout(ORDER_MS / 1000 - SETTLE_S):
            await asyncio.sleep(SETTLE_S)
            threading.Thread(
                target=lambda: result.set_result(client.place(entry, account, stop)), daemon=True
            ).start()
            return await asyncio.wrap_future(result)
    except TimeoutError:
        return client.Outcome(error=f"{entry.directory} has not finished the order in {ORDER_MS // 1000} s")
    finally:
        stop.set()
