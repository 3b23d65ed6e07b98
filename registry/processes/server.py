"""The composition root of a server: the order in which it starts, listens and stops.

`weft dev` is a cluster of one on loopback. It keeps its keys in the data directory, and leads at once. `weft
server` is a member of a cluster. It has certificate files, and listens before there is a leader.
"""

import asyncio
import os
import random
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, Self

import structlog

from ca.provider import FileKey
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.kernel.peers import server_name

from ..acl.caller import EVERYBODY, Caller
from ..ads.listener import XdsListener
from ..api.http.handling import Parts, ServerParts
from ..api.server import Api
from ..audit.log import Audit, open_audit
from ..backup.restore import Restorer
from ..backup.snapshot_saver import saver
from ..catalog.state import State
from ..catalog.tables.nodes import Node
from ..cluster.agents import ReportsToLeader
from ..cluster.forward import LeaderClient
from ..cluster.self_registration import SelfRegistration
from ..cluster.servers import GRPC_META, grpc_addresses, others
from ..cluster.session_timers import SessionTimers
from ..cluster.timekeeper import Timekeeper
from ..cluster.token_resealer import TokenResealer
from ..dns.recursor import Recursors
from ..dns.resolver import DnsResolver
from ..dns.server import DnsServer
from ..dns.settings import NO_DNS, DnsSettings
from ..errors import DiskFull, NotReady
from ..host import LOOPBACK, join, port_free
from ..identity.admission import Admission
from ..identity.authenticator import Authenticator
from ..identity.certificate_keys import CertificateKeys
from ..identity.credentials import Credentials
from ..identity.issuer import Issuer
from ..identity.key_sets import KeySets
from ..identity.rotation import Rotation
from ..identity.server_proof import ServerProof
from ..identity.server_tls import ServerTls
from ..identity.service_leaves import ServiceLeaves
from ..identity.signing_key import SigningKey
from ..limits.guard import Limits
from ..local_services.alias_rights import by_accessor
from ..local_services.definitions import DefinitionFiles
from ..local_services.last_run import LastRun
from ..local_services.probes import Prober
from ..local_services.registrations import LocalServices
from ..local_services.runner import CheckRunner
from ..measurements.reporter import is_in_mesh
from ..mesh.compile import ProxyCompiler
from ..mesh.compile import Settings as CompileSettings
from ..observe.aggregator import Aggregator
from ..observe.canaries import Canaries
from ..observe.experiments import Experiments
from ..observe.proxies import Proxies
from ..observe.taps import TapHub
from ..peering.links import PeerLinks
from ..peering.parts import PeeringParts
from ..replica.etcd.engine import EtcdLog
from ..replica.membership import Membership
from ..replica.replica import Replica
from ..replica.writer import Writer
from ..rpc.drains import Drains
from ..rpc.interceptor import Interceptor
from ..rpc.mesh import Compiler, Mesh
from ..rpc.peering import Peering
from ..rpc.registration import Registration
from ..rpc.server import GrpcServer
from ..rpc.servers import Servers
from ..ui.prometheus import Prometheus
from .agents_port import AgentsPort, AgentsPortParts
from .data_keys import Keys, keys_of, server_tls_of
from .leader_loop import LeaderLoop, begin_addressing
from .listeners import Listeners
from .log_engine import open_log
from .own_node import check_datacenter, ensure_cluster, node_name, node_of
from .peering_port import PeeringPort
from .readiness import Formation, check_operator_key
from .server_dns import resolver_of
from .server_secrets import ServerSecrets
from .settings import ServerSettings

log = structlog.get_logger(__name__)


class Registry:
    """A running registry. Make one with `start`."""

    def __init__(self, replica: Replica | EtcdLog, settings: ServerSettings) -> None:
        self.log = replica
        self.settings = settings
        self.tasks = Tasks()
        self.leaving = asyncio.Event()
        self.agent: LocalServices
        self.mesh: Mesh
        self.issuer: Issuer
        self.rotation: Rotation
        self.identity: ServerTls
        self.leaves: ServiceLeaves
        self.authenticator: Authenticator | None
        self.secrets: ServerSecrets
        self.aggregator: Aggregator
        self.canaries: Canaries
        self.proxies: Proxies
        self.peer_links: PeerLinks
        self.audit: Audit
        self._port: AgentsPort
        self._peering_port: PeeringPort
        self.definitions: DefinitionFiles
        self.limits = Limits(settings.limits, SystemClock().monotonic)
        self.listeners = Listeners(settings.listeners, settings.ui)
        self.http = ""  # host:port
        self.https = ""
        self.grpc = ""
        self.dns = ""
        self.agents = ""  # host:port for agents
        self.xds = XdsListener(settings.data_dir, lambda: grpc_addresses(replica.view(), self.grpc))
        self.node = ""
        self._clock = replica.clock
        self._writer = Writer(replica, self._clock, os.urandom)
        self._formation = Formation(replica, settings, self._watch)
        self._timekeeper = Timekeeper(replica, self._writer)
        self._closers: list[Callable[[], object]] = []
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    @classmethod
    async def start(cls, settings: ServerSettings) -> Self:
        """Returns once all ports listen. A cluster member becomes ready only later, when there is a leader.
        Raises DataDirProblem, KeyUnusable, PortTaken, ConfigError."""
        registry = cls(await open_log(settings), settings)
        try:
            await registry._start()
        except BaseException:
            await registry.close()
            raise
        return registry

    async def _start(self) -> None:
        settings, state = self.settings, self.log.view()
        self.audit = open_audit(settings.audit, self._clock)
        self._closers.append(self.audit.close)
        check_datacenter(settings, state)
        await self._formation.check()
        self.node = node_name(settings, self.log)
        keys = keys_of(settings, state)
        self.identity = server_tls_of(settings, keys, self._clock)
        mine = (self.log, self._writer, self._members, keys.operator)
        self.secrets = ServerSecrets(settings, *mine, lambda: self.identity.root_pem, self._clock)
        self.authenticator, keys = self.secrets.authenticator, replace(keys, operator=self.secrets.keyring)
        signing = SigningKey(keys.operator)
        self.issuer = Issuer(self.log, self._writer, signing, self._clock, os.urandom)
        adopted = FileKey(keys.adopted) if keys.adopted else None
        self.rotation = Rotation(self.log, self._writer, signing, os.urandom, adopted, self.audit)
        if settings.cluster is None:
            # This comes before any port listens, so that a wrong key leaves the catalog unchanged.
            await ensure_cluster(self._writer, settings)
            await self.rotation.ensure(settings.leaf_ttl)
            keys.forget_adopted()
        parts, server = await self._serve(node_of(self.node, settings, self.log), keys)
        if settings.cluster:
            await self._listen(parts, server)
            self._watch(
                lambda: self._join_in(self._self_registration(), parts.runner, signing), "becoming ready"
            )
            await self.secrets.until_kept(self._failure)
            return
        self_registration = self._self_registration()
        try:
            await self_registration.tell()
            await self._timekeeper.look()
            if token := self.secrets.token:
                await token.write()
            await begin_addressing(self._writer)
            await self.definitions.load()
        except DiskFull as error:  # reads need no space, and the background tasks retry the writes
            log.warning("started without space for writes", reason=str(error))
        await self._listen(parts, server)  # last: the first request may be a write
        self._begin_work(self_registration, parts.runner)

    @property
    def _members(self) -> Membership | None:
        """None with etcd, which manages its own members."""
        return self.log.membership if isinstance(self.log, Replica) else None

    def _other_servers(self) -> tuple[str, ...]:
        """Returns the gRPC addresses of the other servers."""
        rows = others(self.log.view(), self.log.status().server_id)
        return tuple(row.address(GRPC_META) for row in rows)

    async def _serve(self, node: Node, keys: Keys) -> tuple[Parts, GrpcServer]:
        """Builds the components that handle requests, and binds the gRPC ports."""
        self.agent = agent = LocalServices(self._writer, node, port_free, self.settings.scripts)
        draw = random.SystemRandom().random
        prober = Prober(self.settings.scripts)
        last_run = LastRun(self.settings.data_dir, self._clock)
        self.tasks.spawn(last_run.run(), "time of the last run")
        rights = by_accessor(self.log.view, self._owner)
        runner = CheckRunner(self.log, agent, prober, self._clock, draw, rights, away_s=last_run.away_s)
        self._closers.append(runner.close)
        paths = self.settings.definitions
        self.definitions = DefinitionFiles(paths, agent, runner, self.settings.data_dir)
        self.definitions.read()  # fails the start if all files are invalid
        to_leader = self._to_leader()
        certificate_keys = CertificateKeys(keys.operator, os.urandom)
        compiler = ProxyCompiler(CompileSettings(self.settings.default_allow))
        proof = ServerProof(keys.operator, self.log.view)
        self.aggregator = Aggregator(
            self._clock.monotonic,
            to_leader,
            proof,
            self.settings.default_allow,
            lambda it: is_in_mesh(self.log.view(), it),
        )
        self._closers.append(self.aggregator.finish)  # after the sidecars' streams have ended
        compiled, drains = (
            Compiler(certificate_keys.adding_to(compiler.resources), compiler.depends),
            Drains(self._writer),
        )
        monotonic = self._clock.monotonic
        self.canaries = Canaries(self.log, self._writer, self.aggregator, self.audit, monotonic)
        tap_hub = TapHub(to_leader, proof, self._other_servers)
        self.proxies = Proxies(self.log, to_leader, proof, node.name, self._writer.now_ms)
        told = (self.aggregator, drains, tap_hub, self.proxies)
        admission = Admission(self.log, monotonic)
        self.tasks.spawn(admission.watch(), "contact with the leader")
        self.mesh = Mesh(self.log, admission, self.issuer, compiled, *told, to_leader)
        credentials = Credentials(
            self._writer,
            os.urandom,
            lambda: self.identity.root_pem,
            lambda state: grpc_addresses(state, self.grpc),
            self._owner,
        )
        registration = Registration(agent, runner, credentials, self.log, self.authenticator)
        gate = Interceptor(self.audit, self.limits)
        self._port = port = AgentsPort(self._needs(keys, to_leader, proof, gate))
        self._closers.append(port.close)
        servers = Servers(self.aggregator, self.proxies, port.lives, tap_hub, proof)
        server = GrpcServer(self.mesh, registration, servers, self._peering(keys, draw), gate)
        self._closers.append(server.close)
        self._bind(server)
        self._bind_agents(port)
        self.session_timers = SessionTimers(self.log, self._clock.monotonic)
        self.leaves = ServiceLeaves(self.log, self._writer, self.issuer, self._clock)
        role = ServerParts(
            tls=self.identity,
            admission=admission,
            leaves=self.leaves,
            certificate_keys=certificate_keys,
            session_timers=self.session_timers,
            aggregator=self.aggregator,
            tap_hub=tap_hub,
            canaries=self.canaries,
            proxies=self.proxies,
            peer_links=self.peer_links,
            restorer=Restorer(self.log, self._writer, keys.operator, os.urandom),
            enroller=port.enroller,
            secrets=self.secrets.keeper,
            cluster_info=port.cluster_info,
            dns=self._dns_resolver(replace(self.settings.dns or NO_DNS, recursors=())),
            key_sets=KeySets(monotonic),
            members=self._members,
            authenticator=self.authenticator,
            to_leader=to_leader,
            saver=saver(self.log, self.settings.snapshots, self._clock, self.tasks),
            prometheus=Prometheus(url, monotonic) if (url := self.settings.ui.prometheus_url) else None,
            data_dir=self.settings.data_dir,
        )
        parts = Parts(
            role=role,
            log=self.log,
            writer=self._writer,
            agent=agent,
            runner=runner,
            credentials=credentials,
            definitions=self.definitions,
            clock=self._clock,
            draw=draw,
            entropy=os.urandom,
            default_allow=self.settings.default_allow,
            audit=self.audit,
            limits=self.limits,
            leaving=self.leaving,
            xds_port=lambda: self.xds.port,
            listeners=lambda: {"http": self.http, "https": self.https, "dns": self.dns},
            key_list_policy=bool(self.settings.acl and self.settings.acl.key_list_policy),
        )
        return parts, server

    def _peering(self, keys: Keys, draw: Callable[[], float]) -> Peering:
        basics = (self.log, self._writer, self._clock, os.urandom, draw)
        self.peer_links = PeerLinks(
            PeeringParts(*basics, keys.operator, self.identity, self.settings.peering)
        )
        self._peering_port = PeeringPort(self.peer_links, self.settings, self.audit)
        self._closers.append(self._peering_port.close)
        return Peering(self.peer_links)

    def _owner(self, state: State, accessor_id: str) -> Caller | None:
        """Returns the caller that owns the token, or None if the token is gone."""
        return self.authenticator.by_accessor(state, accessor_id) if self.authenticator else EVERYBODY

    def _to_leader(self) -> LeaderClient | None:
        cluster = self.settings.cluster
        if cluster is None:
            return None
        found = LeaderClient(self.log, cluster.files.current, server_name(self.settings.datacenter))
        self._closers.append(found.close)
        return found

    def _needs(
        self, keys: Keys, to_leader: LeaderClient | None, proof: ServerProof, gate: Interceptor
    ) -> AgentsPortParts:
        return AgentsPortParts(
            log=self.log,
            writer=self._writer,
            issuer=self.issuer,
            keyring=keys.operator,
            authenticator=self.authenticator,
            face=self.identity,
            leader=ReportsToLeader(to_leader, proof) if to_leader else None,
            clock=self._clock,
            agent_timeouts=self.settings.agent_timeouts,
            gate=gate,
            own=lambda: (self.agents, self.grpc, self.https),
        )

    def _bind_agents(self, port: AgentsPort) -> None:
        cluster = self.settings.cluster
        bound = port.bind(cluster.client_address if cluster else LOOPBACK, self.settings.agent_port)
        self.agents = join(cluster.advertise if cluster else LOOPBACK, bound)

    def _bind(self, server: GrpcServer) -> None:
        cluster = self.settings.cluster
        host = cluster.client_address if cluster else LOOPBACK
        port = server.bind(host, self.settings.grpc_port, self.identity.credentials())
        self.grpc = join(cluster.advertise if cluster else LOOPBACK, port)

    async def _listen(self, parts: Parts, server: GrpcServer) -> None:
        api = Api(parts, ui=self.settings.ui)
        self._closers += (api.close, self.listeners.close)
        self.http = await self.listeners.start(api, parts, self.settings.loopback, self.settings.http_port)
        if cluster := self.settings.cluster:
            tls = cluster.files.https_context()
            port = await api.start(cluster.client_address, cluster.https_port, tls)
            self.https = join(cluster.advertise, port)
        await self._answer_dns()
        await server.start()
        await self._port.start()
        self._closers.append(self.xds.close)
        # xDS binds last, so that its default port cannot displace another listener.
        await self.xds.start(parts, self.settings.xds_port)

    def _dns_resolver(self, settings: DnsSettings) -> DnsResolver:
        return resolver_of(
            settings, self.node, self.log.view, self.authenticator, self._owner, self._clock.wall
        )

    async def _answer_dns(self) -> None:
        settings = self.settings.dns
        if settings is None:
            return
        dns_resolver = self._dns_resolver(settings)
        server = DnsServer(
            dns_resolver,
            Recursors(settings.recursors, os.urandom),
            self._clock.monotonic,
            self.audit,
            self.limits,
        )
        self._closers.append(server.close)
        cluster = self.settings.cluster
        port = await server.start(
            cluster.client_address if cluster else self.settings.loopback, settings.port
        )
        self.dns = join(cluster.advertise if cluster else self.settings.loopback, port)

    def _self_registration(self) -> SelfRegistration:
        addresses = (self.log.address, self.grpc, self.https, self.agents)
        peer_port, grpc_port, https_port, agent_port = (int(it.rpartition(":")[2] or 0) for it in addresses)
        return SelfRegistration(
            self.log,
            self._writer,
            self.agent.node,
            server_id=self.log.server_id,
            port=peer_port if self.settings.cluster else grpc_port,
            grpc_port=grpc_port,
            https_port=https_port,
            agent_port=agent_port,
            members=self._members,
            changing_meta=lambda: {**self.secrets.meta(), **self._peering_port.meta},
        )

    async def _join_in(
        self, self_registration: SelfRegistration, runner: CheckRunner, signing: SigningKey
    ) -> None:
        """Forms or joins the cluster, registers this server, and starts the background tasks."""
        await self._formation.run(self._writer)
        await self.secrets.settle()
        await self_registration.begin()
        self.secrets.check_keys()
        self._begin_work(self_registration, runner)
        self._watch(self.secrets.run, "the cluster's secrets")
        await check_operator_key(self.log, signing)

    def _begin_work(self, self_registration: SelfRegistration, runner: CheckRunner) -> None:
        self._watch(self_registration.keep, "presence")
        self.tasks.spawn(runner.run(), "checks")
        self.tasks.spawn(self.definitions.run(), "definitions")
        self.tasks.spawn(self.definitions.keep(self.log), "definitions after a restore")
        self.tasks.spawn(self.aggregator.run(), "measurements for the leader")
        self.tasks.spawn(self.canaries.run(), "canaries")
        experiments = Experiments(self._writer, self.aggregator, self.audit)
        token, acl = self.secrets.token, self.authenticator
        resealer = TokenResealer(self.log, self._writer, acl, os.urandom) if acl else None
        loop = LeaderLoop(
            self.log, self._writer, self._members, self.session_timers, token, experiments, resealer
        )
        self.tasks.spawn(loop.run(), "duties of the leader")
        self.tasks.spawn(self._timekeeper.run(), "time of the log")
        self.tasks.spawn(self.rotation.run(), "rotation of the CA")
        self.tasks.spawn(self.peer_links.run(), "streams to peers")
        self._watch(lambda: self._peering_port.open_when_needed(self_registration.begin), "peering port")
        self.tasks.spawn(self._port.lives.run(), "lives of agents")

    def _watch(self, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        """Starts a task whose failure ends the process."""

        async def watched() -> None:
            try:
                await work()
            except NotReady as error:  # the log closes
                log.debug("a task ends", task=name, reason=str(error))
            except Exception as error:
                if not self._failure.done():
                    self._failure.set_result(error)

        self.tasks.spawn(watched(), name)

    async def reload(self) -> None:
        """As `PUT /v1/agent/reload`. Raises what DefinitionFiles.reload raises."""
        await self.definitions.reload()

    async def failed(self) -> BaseException:
        """Returns only when the process has to end."""
        stopped = self.tasks.spawn(self.log.failed(), "log failure")
        broken = asyncio.shield(self._failure)
        done, _ = await asyncio.wait((stopped, broken), return_when=asyncio.FIRST_COMPLETED)
        failure: BaseException = done.pop().result()
        return failure

    @property
    def registry_ca_pem(self) -> str:
        """The root that sidecars pin."""
        return self.identity.root_pem

    @property
    def trust_domain(self) -> str:
        """Empty until the cluster is named."""
        cluster = self.log.view().cluster
        return cluster.trust_domain if cluster else ""

    def told(self) -> dict[str, str]:
        """Returns the content of the ready file."""
        return {
            "http": self.http,
            "https": self.https,
            "grpc": self.grpc,
            "dns": self.dns,
            "xds": self.xds.address,
            "agents": self.agents,
            "server": self.log.address,
            "server_id": self.log.server_id,
            "node": self.node,
            "registry_ca_pem": self.registry_ca_pem,
            "trust_domain": self.trust_domain,
            **self.listeners.told(),
        }

    async def close(self) -> None:
        """Ends the streams, the listeners and the log. Acknowledged writes are already durable."""
        await self.tasks.close()
        for closer in reversed(self._closers):
            ending = closer()
            if asyncio.iscoroutine(ending):
                await ending
        await self.log.close()
