"""The composition root of `weft agent`: builds, wires and starts its components.

The agent listens before it has reached any server. Local services can therefore register during an outage,
and the agent syncs them once the servers are back.
"""

import asyncio
import os
import random
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Self

import structlog
from aiohttp import web

from weft import __version__
from weft.answers import agent as answers
from weft.host.own_address import is_local_address, own_address
from weft.identity.tls import https_server_context
from weft.kernel.addresses import join_host_port
from weft.kernel.aio import Tasks, next_tick
from weft.kernel.clock import SystemClock
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, WeftError
from weft.kernel.files import read_certificates, read_key, read_token
from weft.kernel.saver import saver_of
from weft.mesh_client.server_list import ServerList
from weft.pb.agent.v1.agent_pb2 import Hello
from weft.protocol.peers import server_name

from ..ads.listener import XdsListener
from ..agent import report as agent_report
from ..agent.join.files import Membership, MembershipFiles
from ..agent.join.known_lineage import KnownLineage
from ..agent.join.machine_identity import MachineIdentity
from ..agent.join.member import Member, MemberDependencies
from ..agent.join.membership_state import State
from ..agent.join.recovery import JoinTokenSource
from ..agent.join.startup import join_cluster, load_membership
from ..agent.sync.agent_access import AgentAccess
from ..agent.sync.alias_permissions import AliasPermissions
from ..agent.sync.anti_entropy import AntiEntropy, NodeOwnership, SyncIntervals
from ..agent.sync.cache import Cache
from ..agent.sync.cached_reads import CachedReads
from ..agent.sync.callers import DownPolicy, RemoteCallers
from ..agent.sync.cluster_guard import ClusterGuard
from ..agent.sync.data_dir import TRUST_DOMAIN_FILE, AgentDataDir
from ..agent.sync.discovery import Discovery
from ..agent.sync.dns import ForwardingResolver, RemoteAnswers
from ..agent.sync.forward import Forwarder
from ..agent.sync.local_log import LocalLog
from ..agent.sync.local_routes import local_routes
from ..agent.sync.minter import RemoteMinter
from ..agent.sync.own_node import OwnNode
from ..agent.sync.remote_alias import RemoteAlias
from ..agent.sync.renaming import apply_node_name
from ..agent.sync.reserve import Reserve
from ..agent.sync.server_client import ServerClient, Trust
from ..agent.sync.store import Store
from ..agent.sync.tokens import TokenStore
from ..api.http import origin
from ..api.http.errors import Forbidden
from ..api.http.handling import Dependencies
from ..api.http.request_token import RequestToken
from ..api.server import Api
from ..audit.errors import AuditFileUnusable
from ..audit.log import Audit, NullAudit, open_audit
from ..audit.settings import AuditSettings
from ..catalog.command import REQUEST_ID_BYTES, Stamp
from ..catalog.tables.nodes import Node
from ..cluster.servers import NODE_VERSION_META
from ..dns.recursor import Recursors
from ..dns.server import DnsServer
from ..dns.settings import DnsSettings
from ..host import is_port_free, machine_name, spelling_of
from ..identity.agent_tokens import key_for_check
from ..local_services.alias_permissions import PermissionLookup
from ..local_services.definitions import NO_DEFINITIONS, DefinitionFiles, DefinitionPaths, read_paths
from ..local_services.last_run import LastRun
from ..local_services.probes import Prober
from ..local_services.registrations import LocalServices
from ..local_services.runner import CheckRunner, RemoteAliasProbe
from ..local_services.scripts import ScriptPolicy
from ..local_services.service_definition import NodeRef as DefinedAt
from ..observe.scrape_targets import agent_meta
from ..replica.writer import Writer
from ..ui.settings import DEFAULT_UI, UiSettings
from .listener_settings import ListenerSettings
from .listeners import Listeners

log = structlog.get_logger(__name__)

LOOPBACK = "127.0.0.1"
DATACENTER = "dc1"  # the default for an agent without a join token
# How often the agent checks whether the machine's address has changed. After a change, its services are
# unreachable until the next check.
ADDRESS_POLL_INTERVAL_S = 1.0


@dataclass(frozen=True, slots=True)
class HttpsSettings:
    """The HTTPS API for other machines. The files are PEM, and the key must have mode 0600."""

    port: int
    certificate: Path
    key: Path

    def context(self) -> ssl.SSLContext:
        """Builds the TLS server context from the certificate and key files. Raises ConfigError."""
        chain = read_certificates(self.certificate, "--tls-cert")
        return https_server_context(chain, read_key(self.key, "--tls-key"))


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """An agent's settings. Port 0 picks a free port. Host addresses include no port."""

    data_dir: Path
    servers: tuple[str, ...]  # each is an HTTPS host:port, or http://host:port for a local server
    trust: Trust  # how to verify the servers; the expected name is derived from the datacenter
    datacenter: str  # if empty, the agent uses the servers' datacenter
    node_name: str  # if empty, the agent uses its stored name, or else the host name
    advertise: str  # this machine's address; if empty, the local address of the route to the servers
    client_address: str  # the bind address of DNS and HTTPS
    http_port: int
    dns: DnsSettings | None  # None disables DNS; the servers choose the instances in an answer
    sync_interval_s: float
    https: HttpsSettings | None = None  # None: clients of other machines are not served
    scripts: ScriptPolicy = ScriptPolicy.OFF  # whether checks may run programs on this machine
    definitions: DefinitionPaths = NO_DEFINITIONS  # services and checks of this machine
    join_token: str = field(default="", repr=False)
    # An alternative to `join_token`. The agent rereads the file whenever it needs a token.
    join_token_file: Path | None = None
    is_ephemeral: bool = False
    down_policy: DownPolicy = DownPolicy.EXTEND_CACHE  # the ACL policy while no server is reachable
    tokens: Mapping[str, str] = field(default_factory=dict, repr=False)  # by kind (`agent`, `default`)
    xds_port: int | None = -1  # -1 disables xDS; None picks the default port, or a free one if that is taken
    ui: UiSettings = DEFAULT_UI
    audit: AuditSettings | None = None  # None disables the audit log
    listeners: ListenerSettings = field(default_factory=ListenerSettings)

    def read_join_token(self) -> str:
        """Returns the join token from the file or the setting, or "" if none. Raises ConfigError."""
        return (
            read_token(self.join_token_file, may_be_empty=True) if self.join_token_file else self.join_token
        )


class AgentProcess:
    """A running agent. Create it with `start`."""

    def __init__(self, settings: AgentSettings) -> None:
        self.settings = settings
        self.tasks = Tasks()
        self.leaving = asyncio.Event()
        self.node: Node
        self.agent: LocalServices
        self.servers: ServerClient
        self.definitions: DefinitionFiles
        self._callers: RemoteCallers
        self._tokens: TokenStore
        self._access: AgentAccess
        self._audit: Audit
        self.listeners = Listeners(settings.listeners, settings.ui)
        self.http = ""  # host:port
        self.https = ""
        self.dns = ""
        self._clock = SystemClock()
        self._random = random.SystemRandom().random
        self._closers: list[Callable[[], object]] = []
        self.member: Member | None = None
        self._data_dir: AgentDataDir
        self._machine: MachineIdentity
        self._sync: AntiEntropy
        self._followed = ""  # the servers' trust domain; used only if the agent did not join with a token
        self.xds = XdsListener(settings.data_dir, self._grpc_addresses)

    @classmethod
    async def start(cls, settings: AgentSettings) -> Self:
        """Starts an agent, and returns once all its ports listen. A server must be reachable only if the
        agent has yet to join. Raises DataDirProblem, PortTaken, ConfigError, JoinRefused."""
        process = cls(settings)
        try:
            await process._start()
        except BaseException:
            await process.close()
            raise
        return process

    async def _start(self) -> None:
        settings = self.settings
        self._data_dir = home = AgentDataDir.open(settings.data_dir, os.urandom)
        saver = saver_of(home.path)
        self._closers += (home.close, saver.abandon, saver.flush)
        self._followed = home.trust_domain()
        self._lineage = KnownLineage(home.path, self._on_new_branch)
        await self._init_membership(home)
        node = self.node
        log = LocalLog.open(Store(home.path), node, self._new_command_stamp)
        self._closers.append(log.close)
        writer = Writer(log, self._clock, os.urandom)
        agent = self.agent = LocalServices(writer, node, is_port_free, settings.scripts)
        await self._move_services(node)
        tokens = self._tokens = TokenStore(
            home.path, settings.tokens, lambda: _needed_token_keys(agent), self._membership_token
        )
        log.on_rewrite = tokens.expect_removals
        now = self._clock.monotonic
        server_list = ServerList(settings.servers, self._random, now())
        if self._has_remote_servers:
            server_list.update(self._https_addresses() or home.servers(settings.servers), now())
        guard = ClusterGuard(self._trust_domain, self._adopt_trust_domain, now, self._lineage)
        self.servers = servers = ServerClient(server_list, self._server_trust(), now, guard)
        self._closers.append(servers.close)
        self._callers = RemoteCallers(servers, node.datacenter, self._clock, settings.down_policy, node.name)
        self._closers.append(self._callers.close)
        pace = SyncIntervals(settings.sync_interval_s, self._random)
        access = self._access = AgentAccess(node.name, home.path, self._callers, tokens, agent.services)
        sync = self._sync = AntiEntropy(
            log,
            node,
            servers,
            tokens,
            self._clock,
            pace,
            self._node_ownership,
            access.registrant_query,
            self._has_lease,
        )
        rights = AliasPermissions(self._callers, access.tokens_for_check)
        elsewhere = RemoteAlias(servers, tokens, access).evaluate
        runner = self._build_check_runner(log, home.path, rights, elsewhere)
        minter = RemoteMinter(log, sync, self._refusal_message)
        paths = settings.definitions
        remember = tokens.save_file_tokens
        self.definitions = DefinitionFiles(paths, agent, runner, home.path, remember)
        await self.definitions.load()
        self._audit = self._open_audit()
        self._closers.append(self._audit.close)
        await self._listen(self._build_dependencies(log, runner, minter, tokens), tokens)
        self.tasks.spawn_loop(partial(apply_node_name, home, node, sync, servers, tokens), "the node's name")
        self.tasks.spawn_loop(runner.run, "checks")
        self.tasks.spawn_loop(log.reap_tombstones, "tombstones")
        self.tasks.spawn_loop(sync.run, "anti-entropy")
        self.tasks.spawn_loop(self._lineage.run, "the cluster's lineage")
        self.tasks.spawn_loop(self.definitions.run, "definitions")
        if self._has_remote_servers:
            discovery = Discovery(servers, lambda: tokens.agent_token, self._clock, self._random)
            self.tasks.spawn_loop(partial(discovery.run, self._save_servers), "discovery of servers")
            if self.member:
                self.tasks.spawn_loop(
                    partial(discovery.follow_lease, self._https_addresses), "servers of the lease"
                )
        if not settings.advertise:
            self.tasks.spawn_loop(self._watch_address, "the node's address")
        if self.member:
            self.member.keepalive.token_cache = self._callers
            self.member.start()

    def _open_audit(self) -> Audit:
        """Opens the audit log. Raises AuditFileUnusable.

        If the log is in the data directory and cannot be opened, the agent runs without it, so that a full
        disk does not keep it from starting. That does not apply if the agent is set to refuse unaudited
        writes.
        """
        settings = self.settings.audit
        try:
            return open_audit(settings, self._clock)
        except AuditFileUnusable as error:
            if settings is None or settings.refuses or settings.path.parent != self.settings.data_dir:
                raise
            log.error("failed to open the audit log; running without it until a restart", error=str(error))
            return NullAudit()

    @property
    def _has_remote_servers(self) -> bool:
        """Whether all configured servers are given as addresses, and none as a URL.

        A URL names a local plain-HTTP server, which has no other servers to discover.
        """
        return all("://" not in server for server in self.settings.servers)

    async def _init_membership(self, home: AgentDataDir) -> None:
        """Sets this node's identity, and joins the cluster if necessary. Raises as `join_cluster` does."""
        settings = self.settings
        self._machine = place = MachineIdentity(home.path)
        tokens = JoinTokenSource(settings.read_join_token)
        stored = MembershipFiles(home.path).load("")
        place.compute_holder_id(self._addresses(stored))
        may_be_new = place.may_be_clone and tokens.at_start is not None
        joined = load_membership(home.path, settings.node_name, settings.datacenter, may_be_new=may_be_new)
        name = joined.node if joined else settings.node_name or home.node_name() or machine_name()
        datacenter = joined.datacenter if joined else settings.datacenter or DATACENTER
        host = settings.advertise or own_address(
            (*settings.servers, *(joined.https_addresses if joined else ())), races=True
        )
        # Validate the definition files now, so that a bad file does not waste the join token.
        read_paths(settings.definitions, DefinedAt(name, datacenter))
        if joined is None and (text := settings.read_join_token()):
            joined = await join_cluster(
                home.path,
                text,
                settings.servers,
                settings.node_name or spelling_of(name),
                settings.datacenter,
                self._random,
                is_ephemeral=settings.is_ephemeral,
            )
            name = joined.node
            if stored:
                home.reset_node_id(os.urandom)
            place.confirm()
        node = Node(name, "", joined.datacenter if joined else datacenter, home.node_id)
        self.node = _node_with_address(node, host, settings)
        if joined is not None:
            parts = (self._build_hello, self._on_membership_change, self._clock, self._random, self._lineage)
            dependencies = MemberDependencies(home.path, settings.servers, tokens, place, *parts)
            self.member = Member(joined, dependencies)
            self._closers.append(self.member.close)
        elif settings.is_ephemeral:
            text = "--ephemeral: requires a join token; add --join-token-file"
            raise ConfigError(text).with_code(Code.JOIN_TOKEN_NEEDED)
        elif settings.trust.ca_file is None and any("://" not in server for server in settings.servers):
            raise ConfigError(
                "--server: requires --tls-ca (the servers' root certificate) or --join-token-file"
            ).with_code(Code.JOIN_TOKEN_NEEDED)

    def _addresses(self, joined: Membership | None) -> tuple[str, str]:
        """Returns the advertised address and the machine's real address. Detecting a cloned machine needs
        both, because a clone inherits the advertised address."""
        settings = self.settings
        try:
            return settings.advertise, own_address(
                (*settings.servers, *(joined.https_addresses if joined else ()))
            )
        except ConfigError:
            return settings.advertise, ""

    async def _watch_address(self) -> None:
        while True:
            await next_tick(ADDRESS_POLL_INTERVAL_S)
            before = self.node.address
            try:
                servers = (*self.settings.servers, *self._https_addresses())
                host = await asyncio.to_thread(own_address, servers, before, races=True)
            except ConfigError:
                continue  # the machine has no network now
            if host != before:
                log.warning("this machine's address has changed", old_address=before, address=host)
                self.node = self._sync.node = _node_with_address(self.node, host, self.settings)
                self.servers.reconnect()
                if self.member:
                    self._machine.compute_holder_id(("", host), has_moved=True)
                    self.member.keepalive.reconnect()
                self._sync.request_full_sync()
            if host != self._machine.saved.address:
                await self._move_services(self.node)

    async def _move_services(self, node: Node) -> None:
        before = self._machine.saved.address
        if before == node.address:
            return
        try:
            await self.agent.change_address(node, "" if is_local_address(before) else before)
        except WeftError as error:
            log.warning("failed to move services to the node's new address; retrying", error=str(error))
        else:
            self._machine.save_address(node.address)

    def _on_membership_change(self) -> None:
        self.servers.allow_retry()
        self._sync.request_full_sync()

    def _on_new_branch(self) -> None:
        self.servers.check_again()
        self._tokens.mark_recorded((row.id for row in self.agent.services()), is_recorded=False)
        self._sync.request_full_sync()
        if self.member:
            self.member.keepalive.reconnect()

    def _has_lease(self) -> bool:
        return self.member is not None and self.member.status.state is State.JOINED

    def _node_ownership(self) -> NodeOwnership:
        if self.member and self.settings.is_ephemeral and self.member.status.state is State.REMOVED:
            return NodeOwnership.NONE  # its name may belong to its successor
        if self.member is None or self._machine.is_confirmed:
            return NodeOwnership.OWN
        state = self.member.status.state
        if state in (State.CLONE, State.JOINING):
            return NodeOwnership.NONE if state is State.CLONE else NodeOwnership.PENDING
        return NodeOwnership.IF_FAILED

    def _refusal_message(self) -> str:
        return f"{self.member.status.reason}; {self.member.remedy}" if self.member else ""

    def _trust_domain(self) -> str:
        return self.member.keepalive.membership.trust_domain if self.member else self._followed

    def _adopt_trust_domain(self, trust_domain: str) -> None:
        if self.member is None:
            self._followed = trust_domain
            self._data_dir.save_trust_domain(trust_domain)

    def _build_hello(self) -> Hello:
        """Describes the node, so that the servers can recreate its catalog entry."""
        node = self.node
        return Hello(
            node_id=node.id,
            address=node.address,
            tagged_addresses=node.tagged_addresses,
            meta=node.meta,
            version=__version__,
            is_ephemeral=self.settings.is_ephemeral,
            needs_token=not self._tokens.get("agent"),
        )

    def _server_trust(self) -> Trust:
        member = self.member
        return replace(
            self.settings.trust,
            server_name=server_name(self.node.datacenter),
            joined_roots=lambda: member.keepalive.membership.registry_ca_pem if member else "",
        )

    def _membership_token(self) -> str:
        return self.member.keepalive.membership.acl_secret if self.member else ""

    def _grpc_addresses(self) -> tuple[str, ...]:
        return self.member.keepalive.membership.grpc_addresses if self.member else ()

    def _https_addresses(self) -> tuple[str, ...]:
        return self.member.keepalive.membership.https_addresses if self.member else ()

    def _save_servers(self, addresses: tuple[str, ...]) -> None:
        if self.member is None:  # a member has them in its membership
            self._data_dir.save_servers(self.settings.servers, addresses)

    def _new_command_stamp(self) -> Stamp:
        return Stamp(int(self._clock.wall() * 1000), os.urandom(REQUEST_ID_BYTES))

    def _build_check_runner(
        self, log: LocalLog, folder: Path, rights: PermissionLookup, elsewhere: RemoteAliasProbe
    ) -> CheckRunner:
        prober = Prober(self.settings.scripts)
        last_run = LastRun(folder, self._clock)
        self.tasks.spawn_loop(last_run.run, "time of the last run")
        clock = self._clock
        draw = self._random
        away_s = last_run.downtime_s
        runner = CheckRunner(log, self.agent, prober, clock, draw, rights, elsewhere, away_s)
        self._closers.append(runner.close)
        return runner

    def _build_dependencies(
        self, log: LocalLog, runner: CheckRunner, minter: RemoteMinter, tokens: TokenStore
    ) -> Dependencies:
        return Dependencies(
            log=log,
            writer=Writer(log, self._clock, os.urandom),
            agent=self.agent,
            runner=runner,
            credentials=minter,
            clock=self._clock,
            random=self._random,
            entropy=os.urandom,
            default_allow=False,
            role=self._callers,
            tokens=tokens,
            machine=self._access,
            audit=self._audit,
            definitions=self.definitions,
            shutdown_requested=self.leaving,
            xds_port=lambda: self.xds.port,
            listeners=lambda: {"http": self.http, "https": self.https, "dns": self.dns},
        )

    async def _listen(self, parts: Dependencies, tokens: TokenStore) -> None:
        reads = CachedReads(self.servers, self._callers, Cache(), self._clock.monotonic)
        own = OwnNode(self._sync, self.servers, has_lease=self.member is not None)
        forwarder = Forwarder(self.servers, reads, own)

        async def elsewhere(request: web.BaseRequest, token: RequestToken) -> web.StreamResponse:
            if (request.method, request.path) != ("GET", agent_report.PATH):
                return await forwarder.handle(request, token)
            if not origin.is_local_request(request.remote or "", request.headers):
                raise Forbidden(f"{agent_report.PATH} is available only from this machine")
            return web.json_response(self.membership_report())

        reserve = Reserve(self._data_dir.path)
        await reserve.hold()
        routes = local_routes(self.servers, own, reserve, self._callers.is_cut_off)
        api = Api(parts, routes, elsewhere, self.settings.ui)
        self._closers += (api.close, self.listeners.close)
        self.http = await self.listeners.start(api, LOOPBACK, self.settings.http_port)
        if https := self.settings.https:
            host = self.settings.client_address
            self.https = join_host_port(host, await api.start(host, https.port, https.context()))
        if dns := self.settings.dns:
            await self._start_dns(dns, lambda: tokens.get("dns") or dns.token or tokens.get("default"), own)
        self._closers.append(self.xds.close)
        # xDS binds last, so that its default port cannot displace another listener.
        await self.xds.start(parts, self.settings.xds_port)

    async def _start_dns(self, settings: DnsSettings, token: Callable[[], str], own: OwnNode) -> None:
        recursors = Recursors(settings.recursors, os.urandom) if settings.recursors else None
        answers = RemoteAnswers(
            self.servers,
            token,
            recursors,
            self._clock.monotonic,
            settings.choices.aliases,
            self.node.name,
            own,
        )
        server = DnsServer(ForwardingResolver(), answers, self._clock.monotonic)
        self._closers += (answers.close, server.close)
        host = self.settings.client_address
        self.dns = join_host_port(host, await server.start(host, settings.port))

    async def reload(self) -> None:
        """Reloads the definition files. Raises the errors of `DefinitionFiles.reload`."""
        await self.definitions.reload()

    async def wait_failed(self) -> BaseException:
        """Waits for a fatal error. An agent has no vital task, so this never returns."""
        never: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        return await never

    def membership_report(self) -> answers.Membership:
        """The answer to `GET /v1/agent/membership`."""
        file = str(self.settings.data_dir / TRUST_DOMAIN_FILE)
        seeds = self.settings.servers
        return agent_report.report(self.node, self._trust_domain(), self.member, seeds, self.servers, file)

    def ready_info(self) -> dict[str, str]:
        return {
            "http": self.http,
            "https": self.https,
            "dns": self.dns,
            "xds": self.xds.address,
            "node": self.node.name,
            "node_id": self.node.id,
            **self.listeners.ready_info(),
        }

    async def close(self) -> None:
        """Stops syncing and listening. The node stays registered unless the agent was asked to leave, or
        is ephemeral and does not return."""
        if self.member:  # the servers see an xDS client only through this agent
            self.member.keepalive.is_leaving = self.settings.is_ephemeral and not self.xds.clients
        await self.tasks.close()
        if self.leaving.is_set():
            await self._deregister_node()
        for closer in reversed(self._closers):
            ending = closer()
            if asyncio.iscoroutine(ending):
                await ending

    async def _deregister_node(self) -> None:
        """Deregisters the node. The local data stays, so the next start registers the node again."""
        if self._node_ownership() is not NodeOwnership.OWN:
            log.warning("failed to deregister the node", error="another machine may own it")
            return
        if self.member:
            await self.member.close()  # stop the lease first; a renewal would register the node again
        gone = {"Node": self.node.name}
        try:
            response = await self.servers.request(
                "PUT", "/v1/catalog/deregister?revoke", self._tokens.agent_token, gone
            )
            if response.status != 200:
                log.warning(
                    "failed to deregister the node", error=response.body[:500].decode(errors="replace")
                )
        except WeftError as error:
            log.warning("failed to deregister the node", error=str(error))


def _needed_token_keys(agent: LocalServices) -> set[str]:
    return {row.id for row in agent.services()} | {key_for_check(row.id) for row in agent.checks()}


def _node_with_address(node: Node, host: str, settings: AgentSettings) -> Node:
    names = ("lan", "wan") if ":" in host else ("lan", "lan_ipv4", "wan", "wan_ipv4")
    meta = agent_meta(host, settings.client_address, settings.https.port if settings.https else 0)
    meta[NODE_VERSION_META] = __version__
    return replace(node, address=host, tagged_addresses=dict.fromkeys(names, host), meta=meta)
