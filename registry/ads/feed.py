"""One proxy's configuration and certificate, kept current for as long as it has an xDS client."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import structlog

from weft import __version__
from weft.identity.credential import Credential
from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.clock import Clock
from weft.mesh_client.errors import CallBroken, CredentialRejected, RegistryUnreachable
from weft.mesh_client.identity import Identity, Svid
from weft.mesh_client.renewal import backoff_s
from weft.mesh_client.session import Resources, Session, apply_delta, build_ack
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.data_planes import Plane
from weft.protocol.features import XDS_FEATURES
from weft.proxy_rules.usable import NOTHING, InvalidResource, ValidatedConfig, validate_config

from ..errors import Conflict
from .credentials import CredentialStore
from .peer_prober import PeerProber
from .protocol import version_of
from .secrets import build_secrets
from .wire import Software

log = structlog.get_logger(__name__)

ACK_TIMEOUT_S = 0.25  # short, so that a slow client cannot hold up new intentions
NO_APPLICATION = "grpc"  # the reported data plane name while only `weft connect grpc` is connected
_RANDOM = random.SystemRandom()


class Config(NamedTuple):
    view: Resources
    secrets: dict[str, bytes]
    generation: str  # identifies the credential; a change means that all earlier certificates are revoked


@dataclass(slots=True, eq=False)
class Client:
    """The state of one stream. The feed sets `wake`, and the stream updates the other fields."""

    software: Software
    wake: asyncio.Event = field(default_factory=asyncio.Event)
    is_waiting: bool = True
    gaps: tuple[str, ...] = ()
    refusals: tuple[str, ...] = ()


class Feed:
    """Subscribes at a server on behalf of one proxy of `service`, and wakes the proxy's xDS streams.

    `servers` returns the servers that this node knows, if any. They are tried before those in the credential.
    """

    def __init__(
        self,
        instance_key: str,
        service: str,
        credentials: CredentialStore,
        servers: Callable[[], Sequence[str]],
        clock: Clock,
    ) -> None:
        self.instance_key = instance_key
        self.config: Config | None = None
        self.problem = ""  # the error of the last failed call to a server
        self.failure: Exception | None = None  # once set, this error ends the clients' streams
        self.certificate_renewals = 0
        self.certificate_failures = 0
        self.service = service
        self._credentials = credentials
        self._servers = servers
        self._clock = clock
        self._clients: list[Client] = []
        self._tasks = Tasks()
        self._all_acked = asyncio.Event()
        self._progressed = asyncio.Event()
        self._session: Session | None = None
        self._identity: Identity | None = None
        self._reported = pb.DataPlane()
        self._generation = ""
        self._failures = 0
        self._prober = PeerProber(self._publish)
        # These fields outlast the clients, so that Envoy can restart while the servers are down.
        self._view: Resources = {}  # the proxy's mesh configuration, as the server sent it
        self._usable = ValidatedConfig(NOTHING, ())
        self._svid: Svid | None = None
        self._is_view_usable = False  # true once a server confirms `_view`, or if no server is reachable

    @asynccontextmanager
    async def attach_client(self, client: Client) -> AsyncIterator[None]:
        if not self._clients:
            self.config = None
            self.failure = None
            self.problem = ""
            self._failures = 0
            self._tasks = Tasks()
            self._tasks.spawn(self._run(), f"xDS feed of {self.instance_key}")
        self._clients.append(client)
        try:
            yield
        finally:
            self._clients.remove(client)
            self.on_client_update()
            if not self._clients:
                await self._tasks.close()

    def on_client_update(self) -> None:
        self._progressed.set()
        if not any(client.is_waiting for client in self._clients):
            self._all_acked.set()

    @property
    def is_draining(self) -> bool:
        return "proxy" in self._view and self._view["proxy"].proxy.draining

    @property
    def port_names(self) -> list[str]:
        return [port.name for port in self._view.get("proxy", pb.Resource()).proxy.ports]

    def report_open(self, open_: pb.Open) -> None:
        if self._session:
            self._session.report_open(open_)

    async def _run(self) -> None:
        try:
            credential = await self._credentials.get(self.instance_key)
            while True:
                self._generation = version_of(credential.secret.encode())
                self._is_view_usable = False
                with suppress(CredentialRejected):
                    await self._run_session(self._open_session(credential))
                # The leaf is revoked.
                self.config = None
                self._svid = None
                await self._back_off()
                credential = await self._credentials.replace(self.instance_key)
        except Exception as error:
            self.failure = error
            self._wake_clients()

    def _open_session(self, credential: Credential) -> Session:
        async def newest() -> Sequence[str]:
            return self._servers()

        session = Session(credential, (), newest, partial(self._credentials.save_servers, self.instance_key))
        session.begin_with(self._servers())
        session.roots.save = partial(self._credentials.save_roots, self.instance_key)
        return session

    async def _run_session(self, session: Session) -> None:
        """Keeps the configuration and the certificate current. Raises CredentialRejected, Conflict."""
        self._session = session
        self._identity = Identity(session.sign, self._clock, _RANDOM, self, session.next_address)
        try:
            duties = self._subscribe(session), self._renew_certificate(self._identity), self._report_loop()
            await run_until_first(*duties, self._prober.run(self._envoy_resources))
        finally:
            await session.close()

    def _envoy_resources(self) -> Resources:
        has_envoy = any(client.software.plane is Plane.ENVOY for client in self._clients)
        return self._usable.resources if has_envoy else NOTHING

    async def _subscribe(self, session: Session) -> None:
        while True:
            address = session.address
            self._reported = self._status()
            hello = pb.Hello(
                versions={name: resource.version for name, resource in self._view.items()},
                sidecar_version=__version__,
                features=sorted(XDS_FEATURES),
                data_plane=self._reported,
            )
            try:
                await session.subscribe(hello, self._on_delta)
            except RegistryUnreachable as error:
                if self._failures:  # ignore the first failure, since the next server may well answer
                    self._on_disconnect(error)
            if session.address == address:  # a certificate renewal may have switched servers already
                await session.next_address()
            await self._back_off()

    async def _back_off(self) -> None:
        self._failures += 1
        await asyncio.sleep(backoff_s(self._failures, _RANDOM.random()))

    def _on_disconnect(self, error: RegistryUnreachable) -> None:
        log.warning("registry connection failed; retrying", instance=self.instance_key, error=str(error))
        self.problem = str(error)
        # Fall back to the last known configuration, except after CallBroken, which may hide a revocation.
        if self.config is None and not isinstance(error, CallBroken):
            self._is_view_usable = True
            self._publish()

    async def _on_delta(self, delta: pb.Delta) -> pb.Ack:
        view = apply_delta(self._view, delta)
        try:
            self._usable = validate_config(view, self._usable.resources)
        except InvalidResource as error:
            self.problem = str(error)
            return pb.Ack(nonce=delta.nonce, error=self.problem)
        self._view = view
        self._is_view_usable = True
        self._failures = 0
        self._publish()
        with suppress(TimeoutError):
            async with asyncio.timeout(ACK_TIMEOUT_S):
                await self._all_acked.wait()
        self._report_status()
        return build_ack(delta, self._usable.problems)

    async def _renew_certificate(self, identity: Identity) -> None:
        failures = 0
        is_new = False  # accept a new certificate even if a fast clock makes it look expired
        while self._svid is None or not (is_new or self._svid.is_valid_at(self._clock.wall())):
            try:
                self._on_svid(await identity.obtain())
                is_new = True
            except RegistryUnreachable as error:
                self.problem = str(error)
                failures = failures + 1
                await identity.on_sign_failure(failures)
                await asyncio.sleep(backoff_s(failures, _RANDOM.random()))
        await identity.renew_forever(self._svid, self._on_svid)

    def _on_svid(self, svid: Svid) -> None:
        self._svid = svid
        self._publish()

    def _publish(self) -> None:
        """Hands the configuration and certificate to the streams, once both are usable. Raises Conflict if
        the proxy now belongs to another service, for which no token was checked."""
        view = self._usable.resources
        svid = self._svid
        identity = self._identity
        if not (view and self._is_view_usable and svid and identity) or svid.not_after <= self._clock.wall():
            return
        proxy = view["proxy"].proxy
        if {proxy.service, svid.identity.service} != {self.service}:
            self._view = {}
            self._usable = ValidatedConfig(NOTHING, ())
            self._svid = None
            raise Conflict(f"the proxy no longer belongs to {self.service}: restart it")
        bundles = {
            resource.bundle.trust_domain: resource.bundle
            for resource in view.values()
            if resource.HasField("bundle")
        }
        identity.on_signing_root(svid, bundles.get(proxy.trust_domain, pb.TrustBundle()).signing_key_id)
        identity.on_peer_age_limits(svid, bundles)
        secrets = build_secrets(
            svid.chain_pem, svid.key_pem, bundles.values(), proxy.trust_domain, self._generation
        )
        self.config = Config(self._prober.mark_stale(view), secrets, self._generation)
        self._wake_clients()

    def _wake_clients(self) -> None:
        self._all_acked.clear()
        for client in self._clients:
            client.is_waiting = True
            client.wake.set()

    async def _report_loop(self) -> None:
        while True:
            await self._progressed.wait()
            await asyncio.sleep(ACK_TIMEOUT_S)
            self._progressed.clear()
            self._report_status()

    def _report_status(self) -> None:
        status = self._status()
        if self._session and status != self._reported:
            self._reported = status
            self._session.report(status)

    def _status(self) -> pb.DataPlane:
        clients = self._clients
        plane, version = next(
            (client.software for client in reversed(clients) if client.software.plane), (None, "")
        )
        return pb.DataPlane(
            name=plane.value if plane else NO_APPLICATION,
            version=version,
            gaps=sorted({line for client in clients for line in client.gaps}),
            refused="; ".join(sorted({line for client in clients for line in client.refusals})),
            waiting=any(client.is_waiting for client in clients),
        )
