"""Receives deltas from the registry, compiles them into snapshots, and acknowledges them."""

import asyncio
import hashlib
import random
from collections.abc import Awaitable, Callable

import structlog

from weft import __version__
from weft.mesh_client import PROBLEMS_MAX
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.renewal import backoff_s
from weft.mesh_client.session import Resources, Session, apply_delta, build_ack
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.features import ADDRESSES, APP_METRICS, ON_DEMAND, ROWS, SIDECAR_FEATURES
from weft.proxy_rules.usable import InvalidResource

from ..config.snapshot import Snapshot
from ..policy.compile import compile_snapshot
from ..telemetry.stats import Telemetry
from .called_upstreams import CalledUpstreams

REASON_CHARS_MAX = 500  # the longest error text in an Ack
VERSION_CHARS = 16  # the length of the configuration hash; enough to tell versions apart in a dashboard

log = structlog.get_logger(__name__)


class Subscription:
    """Keeps a proxy's configuration current.

    `take` is awaited with each new snapshot. When it raises InvalidResource, the delta is refused and the
    last snapshot stays. `cached` is the snapshot of the state directory.
    """

    def __init__(
        self,
        session: Session,
        take: Callable[[Snapshot], Awaitable[None]],
        rng: random.Random,
        telemetry: Telemetry,
        cached: Snapshot | None = None,
        *,
        on_demand: bool = False,
        has_rows: bool = False,
        has_app_metrics: bool = False,
        catches_catalog: bool = False,
    ) -> None:
        self.called = CalledUpstreams(session.report_called)
        optional = {
            ON_DEMAND: on_demand,
            ROWS: has_rows or catches_catalog,
            ADDRESSES: catches_catalog,
            APP_METRICS: has_app_metrics,
        }
        self._features = sorted(SIDECAR_FEATURES | {name for name, is_on in optional.items() if is_on})
        self._session = session
        self._on_snapshot = take
        self._rng = rng
        self._telemetry = telemetry
        self._last = cached
        # The resources as the registry sent them. A refused delta changes neither this copy nor the
        # registry's record of it.
        self._resources: Resources = cached.source if cached else {}
        self._failures = 0

    async def run(self) -> None:
        """Subscribes, and reconnects for ever. Raises CredentialRejected and errors of `take`."""
        while True:
            address = self._session.address
            try:
                await self._subscribe()
            except RegistryUnreachable as error:
                self.called.on_disconnect()
                await self._back_off(error, address)
            finally:
                self._telemetry.registry_connected = False

    async def _subscribe(self) -> None:
        versions = {name: resource.version for name, resource in self._resources.items()}
        hello = mesh_pb2.Hello(
            versions=versions,
            sidecar_version=__version__,
            features=self._features,
            called=self.called.to_message(),
        )
        await self._session.subscribe(hello, self._apply)

    async def _back_off(self, error: RegistryUnreachable, address: str) -> None:
        self._failures += 1
        wait_s = backoff_s(self._failures, self._rng.random())
        log.warning("registry connection failed; retrying", error=str(error), retry_in_s=round(wait_s, 2))
        if self._session.address == address:  # a certificate renewal may have switched servers already
            await self._session.next_address()
        await asyncio.sleep(wait_s)

    async def _apply(self, delta: mesh_pb2.Delta) -> mesh_pb2.Ack:
        self._failures = 0
        self._telemetry.registry_connected = True
        resources = apply_delta(self._resources, delta)
        try:
            snapshot = compile_snapshot(resources, delta.index, self._last)
            await self._on_snapshot(snapshot)
        except InvalidResource as error:
            self._telemetry.deltas_refused += 1
            log.error("configuration rejected", error=str(error), index=delta.index)
            return mesh_pb2.Ack(nonce=delta.nonce, error=str(error)[:REASON_CHARS_MAX])
        self._log_new_problems(snapshot)
        self._resources = resources
        self._last = snapshot
        self.called.on_delta_applied(delta)
        self._record_applied(delta.index)
        return build_ack(delta, snapshot.problems)

    def _log_new_problems(self, snapshot: Snapshot) -> None:
        previous = set(self._last.problems if self._last else ())
        if new := [problem for problem in snapshot.problems if problem not in previous]:
            self._telemetry.deltas_refused += 1
            log.error("configuration partly rejected", error=new[:PROBLEMS_MAX], index=snapshot.index)

    def _record_applied(self, index: int) -> None:
        self._telemetry.deltas_applied += 1
        self._telemetry.config_index = index
        self._telemetry.config_version = version_of(self._resources)
        log.info("configuration applied", index=index, version=self._telemetry.config_version)


def version_of(resources: Resources) -> str:
    """Hashes a whole configuration. Proxies with equal resources get equal hashes."""
    content = hashlib.sha256()
    for name in sorted(resources):
        content.update(f"{name}\0{resources[name].version}\0".encode())
    return content.hexdigest()[:VERSION_CHARS]
