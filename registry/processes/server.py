"""The composition root of a server: builds its components, starts them and stops them.

`weft dev` is a cluster of one on loopback. It keeps its keys in the data directory, and leads at once. `weft
server` is a member of a cluster. It has certificate files, and listens before there is a leader.
"""

import asyncio
import os
import random
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Self

import structlog

from ca.provider import FileKey
from weft.kernel.addresses import join_host_port, port_of
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.kernel.errors import WeftError
from weft.kernel.pacing import LoopLag
from weft.protocol.peers import server_name

from ..acl.caller import UNRESTRICTED, Caller
from ..acme.renewer import Renewer
from ..ads.listener import XdsListener
from ..api.http.handling import Dependencies, ServerDependencies
from ..api.routes import ROUTES
from ..api.server import Api
from ..audit.log import Audit, open_audit
from ..backup.rehearsal import Rehearsal
from ..backup.replaced import ReplacedStates
from ..backup.restore import Restorer
from ..backup.snapshot_saver import start_saver
from ..catalog.state import State
from ..catalog.tables.last_restore import lineage_of
from ..catalog.tables.nodes import Node
from ..cluster.agents import LeaderReporter
from ..cluster.forward import LeaderClient
from ..cluster.rivals import Rivals
from ..cluster.self_registration import SelfRegistration
from ..cluster.servers import GRPC_META, grpc_addresses, other_servers
from ..cluster.session_timers import SessionTimers
from ..cluster.timekeeper import Timekeeper
from ..cluster.token_resealer import TokenResealer
from ..dns.recursor import Recursors
from ..dns.resolver import DnsResolver
from ..dns.server import DnsServer
from ..dns.settings import NO_DNS, DnsSettings
from ..errors import DiskFull, NotReady
from ..host import LOOPBACK, is_port_free
from ..identity.admission import Admission
from ..identity.authenticator import Authenticator, resolve_caller
from ..identity.certificate_keys import CertificateKeys
from ..identity.credentials import Credentials
from ..identity.external_ca import ExternalCa
from ..identity.issuer import Issuer
from ..identity.key_sets import KeySets
from ..identity.oidc_providers import OidcProviders
from ..identity.provider_checks import ProviderChecks
from ..identity.rotation import Rotation
from ..identity.server_access import ServerAccess
from ..identity.server_proof import ServerProof
from ..identity.server_tls import ServerTls
from ..identity.service_leaves import ServiceLeaves
from ..identity.signing_key import SigningKey
from ..limits.guard import Limits
from ..liveness.limits import STALE_S
from ..local_services.alias_permissions import permission_lookup
from ..local_services.definitions import DefinitionFiles
from ..local_services.last_run import LastRun
from ..local_services.probes import Prober
from ..local_services.registrations import LocalServices
from ..local_services.runner import CheckRunner
from ..mesh.compile import ProxyCompiler
from ..mesh.compile import Settings as CompileSettings
from ..observe.aggregator import Aggregator
from ..observe.proxies import Proxies
from ..observe.scrape_targets import ScrapedApplications
from ..observe.seen_calls import SeenCalls
from ..observe.taps import TapHub
from ..peering.dependencies import PeeringDeps
from ..peering.links import PeerLinks
from ..push.announcements import Announcements
from ..push.lost_watch import watch_lost_instances
from ..push.pusher import Pusher
from ..push.shedding import shed_loop
from ..replica.membership import Membership
from ..replica.replica import Replica
from ..replica.writer import Writer
from ..rollouts.canary.runner import Canaries
from ..rollouts.experiments.injections import Injections
from ..rollouts.experiments.runner import Experiments
from ..rollouts.watch.runner import Watches
from ..root_rotation.holders import Holders
from ..root_rotation.steps import RootRotation
from ..rpc.drains import Drains
from ..rpc.interceptor import Interceptor
from ..rpc.mesh import Mesh
from ..rpc.peering import Peering
from ..rpc.registration import Registration
from ..rpc.server import GrpcServer
from ..rpc.servers import Servers
from ..ui.prometheus import Prometheus
from ..xds.gaps import find_xds_gaps
from .agents_port import AgentsPort, AgentsPortDependencies
from .data_keys import Keys, load_keys, load_server_tls
from .leader_loop import LeaderLoop, enable_virtual_addresses
from .listeners import Listeners
from .log_engine import ServerLog, open_log
from .own_node import build_node, check_datacenter, check_no_agent, ensure_cluster, node_name
from .peering_port import PeeringPort
from .readiness import ClusterFormation, check_operator_key
from .server_secrets import ServerSecrets
from .settings import ServerSettings

log = structlog.get_logger(__name__)

LOG_FAILURE_S = 1.0  # how long the log gets to report its failure, after a vital task has found it closed


class Registry:
    """A running registry. Make one with `start`."""

    def __init__(self, replica: ServerLog, settings: ServerSettings) -> None:
        self.log = replica
        self.settings = settings
        self.tasks = Tasks(self._fail)
        self.lag = LoopLag()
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
        self.watches: Watches
        self.seen_calls: SeenCalls
        self.proxies: Proxies
        self.renewer: Renewer
        self.peer_links: PeerLinks
        self.audit: Audit
        self._agents_port: AgentsPort
        self._peering_port: PeeringPort
        self.definitions: DefinitionFiles
        self.limits = Limits(settings.limits, SystemClock().monotonic)
        self.http = ""  # host:port
        self.https = ""
        self.grpc = ""
        self.dns = ""
        self.agents = ""  # host:port for agents
        self.xds = XdsListener(settings.data_dir, lambda: grpc_addresses(replica.view(), self.grpc))
        self.node = ""
        self._clock = replica.clock
        self._admission = Admission(replica, self._clock.monotonic, self.lag.responsive_time_s)
        self._writer = Writer(replica, self._clock, os.urandom)
        self._closers: list[Callable[[], object]] = []
        self.listeners = Listeners(settings.listeners, settings.ui)
        self._formation = ClusterFormation(replica, settings, self.tasks.spawn_vital)
        self._timekeeper = Timekeeper(replica, self._writer)
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    @classmethod
    async def start(cls, settings: ServerSettings) -> Self:
        """Starts a server, and returns once all its ports listen. A cluster member becomes ready only later,
        when there is a leader. Raises DataDirProblem, KeyUnusable, PortTaken, ConfigError."""
        registry = cls(await open_log(settings), settings)
        try:
            await registry._start()
        except BaseException:
            await registry.close()
            raise
        return registry

    async def _start(self) -> None:
        settings = self.settings
        state = self.log.view()
        self.audit = open_audit(settings.audit, self._clock)
        self._closers.append(self.audit.close)
        check_datacenter(settings, state)
        await self._formation.check()
        self.node = node_name(settings, self.log)
        keys, signing = self._build_identity(state)
        if settings.cluster is None:
            # Set up the CA before any port listens, so that a wrong key leaves the catalog unchanged.
            await ensure_cluster(self._writer, settings)
            await self.rotation.ensure_root(settings.leaf_ttl)
            keys.remove_legacy_key()
        parts, server = self._build_services(build_node(self.node, settings, self.log), keys)
        if settings.cluster:
            await self._listen(parts, server)
            self.tasks.spawn_vital(
                lambda: self._join_cluster(self._self_registration(), parts.runner, signing), "becoming ready"
            )
            await self.secrets.wait_for_join_files(
                self.tasks.spawn(self.wait_failed(), "failure at the start")
            )
            return
        self_registration = self._self_registration()
        try:
            await self_registration.register()
            await self._timekeeper.check_clock()
            if token := self.secrets.token:
                await token.write()
            await enable_virtual_addresses(self._writer)
            await self.definitions.load()
        except DiskFull as error:  # start anyway: reads still work, and background tasks retry the writes
            log.warning("started with a full disk; writes will fail", error=str(error))
        await self._listen(parts, server)  # listen last, because the first request may already be a write
        self._start_tasks(self_registration, parts.runner)

    async def _listen(self, parts: Dependencies, server: GrpcServer) -> None:
        api = Api(parts, ROUTES, ui=self.settings.ui)
        self._closers += (api.close, self.listeners.close)
        self.http = await self.listeners.start(api, self.settings.loopback, self.settings.http_port)
        if cluster := self.settings.cluster:
            tls = cluster.files.https_context()
            port = await api.start(cluster.client_address, cluster.https_port, tls)
            self.https = join_host_port(cluster.advertise, port)
        await self._start_dns()
        await server.start()
        await self._agents_port.start()
        self._closers.append(self.xds.close)
        # xDS binds last, so that its default port cannot displace another listener.
        await self.xds.start(parts, self.settings.xds_port)

    async def _start_dns(self) -> None:
        settings = self.settings.dns
        if settings is None:
            return
        dns_resolver = self._dns_resolver(settings)
        recursors = Recursors(settings.recursors, os.urandom)
        server = DnsServer(dns_resolver, recursors, self._clock.monotonic, self.audit, self.limits)
        self._closers.append(server.close)
        cluster = self.settings.cluster
        host = cluster.client_address if cluster else self.settings.loopback
        port = await server.start(host, settings.port)
        self.dns = join_host_port(cluster.advertise if cluster else self.settings.loopback, port)

    def _self_registration(self) -> SelfRegistration:
        addresses = (self.log.address, self.grpc, self.https, self.agents)
        peer_port, grpc_port, https_port, agent_port = (port_of(address) for address in addresses)
        return SelfRegistration(
            self.log,
            self._writer,
            self.agent.node,
            server_id=self.log.server_id,
            port=peer_port if self.settings.cluster else grpc_port,
            grpc_port=grpc_port,
            https_port=https_port,
            agent_port=agent_port,
            raft=self.log if isinstance(self.log, Replica) else None,
            changing_meta=lambda: {**self.secrets.meta(), **self._peering_port.meta},
        )

    async def _join_cluster(
        self, self_registration: SelfRegistration, runner: CheckRunner, signing: SigningKey
    ) -> None:
        await self._formation.run(self._writer, self.node)
        await self.secrets.catch_up()
        self.secrets.check_keys()
        check_no_agent(self.node, self.settings, self.log.view())
        await self_registration.register_with_retry()  # last, because a registered server gets its vote
        self._start_tasks(self_registration, runner)
        self.tasks.spawn_loop(self.secrets.run, "the cluster's secrets")
        await check_operator_key(self.log, signing)

    def _start_tasks(self, self_registration: SelfRegistration, runner: CheckRunner) -> None:
        load_again = partial(self.tasks.spawn_loop, self.definitions.load_again, "definitions of a lost node")
        self.tasks.spawn_vital(partial(self_registration.keep_registered, load_again), "self-registration")
        self.tasks.spawn_loop(runner.run, "checks")
        self.tasks.spawn_loop(self.definitions.run, "definitions")
        self.tasks.spawn_loop(
            partial(self.definitions.reload_after_restore, self.log), "definitions after a restore"
        )
        self.tasks.spawn_loop(self.aggregator.run, "measurements for the leader")
        self.tasks.spawn_loop(self.canaries.run, "canaries")
        self.tasks.spawn_loop(self.watches.run, "watched changes")
        self.tasks.spawn_loop(self.seen_calls.run, "calls seen")
        self.renewer.start(self.tasks)
        experiments = Experiments(self._writer, self.aggregator, self.audit)
        token = self.secrets.token
        acl = self.authenticator
        resealer = TokenResealer(self.log, self._writer, acl, os.urandom) if acl else None
        loop = LeaderLoop(
            self.log, self._writer, self._members, self.session_timers, token, experiments, resealer
        )
        self.tasks.spawn_loop(loop.run, "leader tasks")
        self.tasks.spawn_loop(self._timekeeper.run, "time of the log")
        self.tasks.spawn_loop(self.rotation.run, "rotation of the CA")
        self.tasks.spawn_loop(self.peer_links.run, "streams to peers")
        self.tasks.spawn_vital(
            lambda: self._peering_port.open_when_needed(self_registration.register_with_retry), "peering port"
        )
        self.tasks.spawn_loop(self._agents_port.liveness.run, "agent liveness")
        self.tasks.spawn_loop(self._agents_port.liveness.probe_silent_nodes, "probes of silent nodes")

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, WeftError):
            log.error("a vital task failed; stopping", exc_info=error)
        if not self._failure.done():
            self._failure.set_result(error)

    async def reload(self) -> None:
        """Reloads the definition files. Raises the errors of `DefinitionFiles.reload`."""
        await self.definitions.reload()

    async def wait_failed(self) -> BaseException:
        """Waits for a fatal error, and returns it. The process must then end."""
        stopped = self.tasks.spawn(self.log.wait_failed(), "log failure")
        broken = asyncio.shield(self._failure)
        await asyncio.wait((stopped, broken), return_when=asyncio.FIRST_COMPLETED)
        if broken.done() and isinstance(broken.result(), NotReady):  # the log may have failed, and knows why
            await asyncio.wait((stopped,), timeout=LOG_FAILURE_S)
        failure: BaseException = (stopped if stopped.done() else broken).result()
        return failure

    @property
    def registry_ca_pem(self) -> str:
        """The root certificate with which sidecars verify the servers."""
        return self.identity.root_pem

    @property
    def trust_domain(self) -> str:
        """The cluster's trust domain, or "" until the first leader has assigned it."""
        cluster = self.log.view().cluster
        return cluster.trust_domain if cluster else ""

    def ready_info(self) -> dict[str, str]:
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
            **self.listeners.ready_info(),
        }

    async def close(self) -> None:
        """Ends the streams, the listeners and the log. Acknowledged writes are already durable."""
        await self.tasks.close()
        for closer in reversed(self._closers):
            ending = closer()
            if asyncio.iscoroutine(ending):
                await ending
        await self.log.close()

    # Building the components

    @property
    def _members(self) -> Membership | None:
        """The Raft membership, or None with etcd, which manages its own members."""
        return self.log.membership if isinstance(self.log, Replica) else None

    def _live_server_ids(self) -> Collection[str]:
        """On the leader: the ids of the servers that still take part in the log."""
        if self._members is None:
            return self.log.status().present_ids
        return {
            member.id for member in self._members.members() if (member.last_contact_s or 0.0) < STALE_S / 2
        }

    def _other_servers(self) -> tuple[str, ...]:
        rows = other_servers(self.log.view(), self.log.status().server_id)
        return tuple(row.address(GRPC_META) for row in rows)

    def _build_identity(self, state: State) -> tuple[Keys, SigningKey]:
        settings = self.settings
        keys = load_keys(settings, state)
        self.identity = load_server_tls(settings, keys, self._clock)
        mine = (self.log, self._writer, self._members, keys.operator)
        self.secrets = ServerSecrets(settings, *mine, lambda: self.identity.root_pem, self._clock)
        keys = replace(keys, operator=self.secrets.keyring)
        self.authenticator = self.secrets.authenticator
        signing = SigningKey(keys.operator)
        self.issuer = Issuer(self.log, self._writer, signing, self._clock, os.urandom)
        adopted = FileKey(keys.adopted) if keys.adopted else None
        self.rotation = Rotation(self.log, self._writer, signing, os.urandom, adopted, self.audit)
        return keys, signing

    def _build_services(self, node: Node, keys: Keys) -> tuple[Dependencies, GrpcServer]:
        """Builds the components that handle requests, and binds the gRPC ports."""
        self.agent = agent = LocalServices(self._writer, node, is_port_free, self.settings.scripts)
        draw = random.SystemRandom().random
        prober = Prober(self.settings.scripts)
        last_run = LastRun(self.settings.data_dir, self._clock)
        self.tasks.spawn_loop(last_run.run, "time of the last run")
        access = ServerAccess(node.name, self.settings.data_dir, self.log.view, self.authenticator)
        rights = permission_lookup(self.log.view, access.rights_of)
        runner = CheckRunner(
            self.log,
            agent,
            prober,
            self._clock,
            draw,
            rights,
            away_s=last_run.downtime_s,
            lag=self.lag,
            in_contact_s=self._admission.connected_for_s,
        )
        self._closers.append(runner.close)
        paths = self.settings.definitions
        self.definitions = DefinitionFiles(paths, agent, runner, self.settings.data_dir)
        self.definitions.read()  # fails the start if all files are invalid
        to_leader = self._build_leader_client()
        certificate_keys = CertificateKeys(keys.operator, os.urandom)
        compiler = ProxyCompiler(CompileSettings(self.settings.default_allow))
        proof = ServerProof(keys.operator, self.log.view)
        self.aggregator = Aggregator(
            self._clock.monotonic,
            to_leader,
            proof,
            self.settings.default_allow,
            self.log.view,
            self.lag.total_lag_s,
        )
        self._closers.append(self.aggregator.flush)  # runs after the sidecars' streams have ended
        drains = Drains(self._writer)
        pusher = Pusher(self.log, compiler, certificate_keys.add_private_keys)
        self.log.on_change(pusher.on_change)
        self.tasks.spawn_loop(pusher.run, "pushes")
        self.tasks.spawn_loop(partial(shed_loop, self.log, pusher), "shedding of proxies")
        self.tasks.spawn_loop(self.lag.run, "lag of the event loop")
        monotonic = self._clock.monotonic
        self.seen_calls = SeenCalls(self._writer, self.aggregator)
        self._closers.append(self.seen_calls.flush)
        tap_hub = TapHub(to_leader, proof, self._other_servers)
        self.proxies = Proxies(
            self.log, to_leader, proof, node.name, self._writer.now_ms, pusher.check_proxies
        )
        self.canaries = Canaries(self.log, self._writer, self.aggregator, self.proxies, self.audit, monotonic)
        self.watches = Watches(
            self._writer, self.aggregator, self.proxies, self.audit, self.settings.default_allow
        )
        watch_lost = partial(watch_lost_instances, self.log, pusher, self.proxies)
        self.tasks.spawn_loop(watch_lost, "instances of lost nodes")
        self.renewer = Renewer(self.log, self._writer, certificate_keys, self.proxies)
        observers = (self.aggregator, drains, tap_hub, self.proxies, self.lag)
        admission = self._admission
        self.tasks.spawn_loop(admission.watch_progress, "catching up with the leader")
        self.mesh = Mesh(
            self.log,
            admission,
            self.issuer,
            pusher,
            self.settings.limits.proxies,
            *observers,
            to_leader,
            Announcements(
                self.log, lambda: grpc_addresses(self.log.view(), self.grpc), lambda: self.identity.root_pem
            ),
        )
        self.tasks.spawn_loop(self.mesh.end_streams_when_cut_off, "streams without a leader")
        self.tasks.spawn_loop(self.mesh.announcements.run, "announcements of the servers")
        credentials = Credentials(
            self._writer,
            os.urandom,
            lambda: self.identity.root_pem,
            lambda state: grpc_addresses(state, self.grpc),
            self._token_owner,
        )
        registration = Registration(agent, runner, credentials, self.log, self.authenticator, access)
        gate = Interceptor(self.audit, self.limits, lambda: lineage_of(self.log.view()))
        rivals = Rivals(self.log.view, lambda: self.grpc, monotonic)
        if to_leader:
            self.tasks.spawn_loop(
                partial(rivals.call_former_servers, to_leader, proof), "calls to former servers"
            )
        self._agents_port = port = AgentsPort(self._agents_port_dependencies(keys, to_leader, proof, gate))
        self._closers.append(port.close)
        secrets = self.secrets.manager
        holders = Holders(
            self.log, self._members, secrets, self.identity, to_leader, proof, port.leases, self.proxies
        )
        self.tasks.spawn_loop(holders.run, "key of the servers' next root")
        servers = Servers(self.aggregator, self.proxies, port.liveness, tap_hub, proof, rivals, holders)
        server = GrpcServer(self.mesh, registration, servers, self._build_peering(keys, draw), gate)
        self._closers.append(server.close)
        self._bind_grpc(server)
        self._bind_agents(port)
        self.session_timers = SessionTimers(self.log, lambda: monotonic() - self.lag.total_lag_s())
        self.leaves = ServiceLeaves(self.log, self._writer, self.issuer, self._clock)
        replaced = ReplacedStates(self.log, self.settings.data_dir)
        rehearsal = Rehearsal(self.authenticator, self.settings.default_allow)
        role = ServerDependencies(
            is_dev=self.settings.cluster is None,
            tls=self.identity,
            admission=admission,
            access=access,
            leaves=self.leaves,
            external_ca=ExternalCa(self.log, self._writer, self.rotation, keys.operator, os.urandom),
            certificate_keys=certificate_keys,
            session_timers=self.session_timers,
            aggregator=self.aggregator,
            tap_hub=tap_hub,
            scraped_applications=ScrapedApplications(),
            canaries=self.canaries,
            watches=self.watches,
            seen_calls=self.seen_calls,
            injections=Injections(self.log.view, self.aggregator),
            proxies=self.proxies,
            pusher=pusher,
            lag=self.lag,
            leases=port.leases,
            peer_links=self.peer_links,
            restorer=Restorer(self.log, self._writer, keys.operator, os.urandom, rehearsal, replaced),
            enroller=port.enroller,
            secrets=secrets,
            root_rotation=RootRotation(self._writer, self._members, secrets, holders, self.peer_links),
            cluster_info=port.cluster_info,
            rivals=rivals,
            dns=self._dns_resolver(replace(self.settings.dns or NO_DNS, recursors=())),
            key_sets=KeySets(monotonic),
            provider_checks=ProviderChecks(self.tasks),
            oidc=OidcProviders(monotonic, self.tasks),
            find_xds_gaps=find_xds_gaps,
            members=self._members,
            authenticator=self.authenticator,
            to_leader=to_leader,
            saver=start_saver(self.log, self.settings.snapshots, self._clock, self.tasks),
            prometheus=Prometheus(url, monotonic) if (url := self.settings.ui.prometheus_url) else None,
            data_dir=self.settings.data_dir,
        )
        parts = Dependencies(
            role=role,
            log=self.log,
            writer=self._writer,
            agent=agent,
            runner=runner,
            credentials=credentials,
            definitions=self.definitions,
            clock=self._clock,
            random=draw,
            entropy=os.urandom,
            default_allow=self.settings.default_allow,
            machine=access,
            audit=self.audit,
            limits=self.limits,
            shutdown_requested=self.leaving,
            xds_port=lambda: self.xds.port,
            listeners=lambda: {"http": self.http, "https": self.https, "dns": self.dns},
            key_list_policy=bool(self.settings.acl and self.settings.acl.key_list_policy),
        )
        return parts, server

    def _build_peering(self, keys: Keys, draw: Callable[[], float]) -> Peering:
        basics = (self.log, self._writer, self._clock, os.urandom, draw)
        self.peer_links = PeerLinks(PeeringDeps(*basics, keys.operator, self.identity, self.settings.peering))
        service = Peering(self.peer_links, self._admission)
        self._peering_port = PeeringPort(self.peer_links, service, self.settings, self.audit)
        self._closers.append(self._peering_port.close)
        return service

    def _token_owner(self, state: State, accessor_id: str) -> Caller | None:
        return self.authenticator.by_accessor(state, accessor_id) if self.authenticator else UNRESTRICTED

    def _build_leader_client(self) -> LeaderClient | None:
        cluster = self.settings.cluster
        if cluster is None:
            return None
        client = LeaderClient(self.log, cluster.files.current, server_name(self.settings.datacenter))
        self._closers.append(client.close)
        return client

    def _agents_port_dependencies(
        self, keys: Keys, to_leader: LeaderClient | None, proof: ServerProof, gate: Interceptor
    ) -> AgentsPortDependencies:
        return AgentsPortDependencies(
            log=self.log,
            admission=self._admission,
            writer=self._writer,
            issuer=self.issuer,
            keyring=keys.operator,
            authenticator=self.authenticator,
            tls=self.identity,
            leader=LeaderReporter(to_leader, proof) if to_leader else None,
            clock=self._clock,
            agent_timeouts=self.settings.agent_timeouts,
            lag=self.lag,
            present=self._live_server_ids,
            nodes_with_sidecars=self.proxies.live_nodes,
            gate=gate,
            own=lambda: (self.agents, self.grpc, self.https),
        )

    def _bind_agents(self, port: AgentsPort) -> None:
        cluster = self.settings.cluster
        bound = port.bind(cluster.client_address if cluster else LOOPBACK, self.settings.agent_port)
        self.agents = join_host_port(cluster.advertise if cluster else LOOPBACK, bound)

    def _bind_grpc(self, server: GrpcServer) -> None:
        cluster = self.settings.cluster
        host = cluster.client_address if cluster else LOOPBACK
        port = server.bind(host, self.settings.grpc_port, self.identity.credentials())
        self.grpc = join_host_port(cluster.advertise if cluster else LOOPBACK, port)

    def _dns_resolver(self, settings: DnsSettings) -> DnsResolver:
        return DnsResolver(
            settings.choices,
            self.log.view,
            lambda state: resolve_caller(self.authenticator, state, settings.token),
            self._token_owner,
            self._clock.wall,
            # Shuffling DNS records needs no secure randomness, and a seeded generator saves system calls.
            random.Random(os.urandom(16)).random,
            recursion=bool(settings.recursors),
            node=self.node,
        )
