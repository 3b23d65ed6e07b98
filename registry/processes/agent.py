"""The composition root of `weft agent`: every room made, wired and started in order.

It listens before any server was reached: services of this machine register while servers are away, and are
told once they are back.
"""

import asyncio
import os
import random
import socket
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import structlog

from weft import __version__
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.kernel.errors import ConfigError, WeftError
from weft.kernel.files import read_certificates, read_key
from weft.kernel.tls import https_server_context
from weft.pb.agent.v1.agent_pb2 import Hello

from ..ads.listener import XdsListener
from ..agent_join.entry import enter
from ..agent_join.files import Membership, MembershipFiles
from ..agent_join.keepalive import KeepAlive
from ..agent_sync.alias_rights import AliasRights
from ..agent_sync.anti_entropy import AntiEntropy, SyncIntervals
from ..agent_sync.cache import Cache
from ..agent_sync.cached_reads import CachedReads
from ..agent_sync.callers import DownPolicy, RemoteCallers
from ..agent_sync.data_dir import AgentDataDir
from ..agent_sync.discovery import Discovery
from ..agent_sync.dns import ForwardingResolver, RemoteAnswers
from ..agent_sync.forward import Forwarder
from ..agent_sync.local_log import LocalLog
from ..agent_sync.local_routes import LOCAL_ROUTES
from ..agent_sync.minter import RemoteMinter
from ..agent_sync.remote_alias import RemoteAlias
from ..agent_sync.renaming import take_name
from ..agent_sync.server_client import ServerClient, Trust
from ..agent_sync.server_list import ServerList
from ..agent_sync.store import Store
from ..agent_sync.tokens import TokenStore
from ..api.handling import Parts
from ..api.server import Api
from ..catalog.command import REQUEST_ID_BYTES, Stamp
from ..catalog.tables.nodes import Node
from ..dns.recursor import Recursors
from ..dns.server import DnsServer
from ..dns.settings import DnsSettings
from ..host import join, machine_name, port_free
from ..identity.agent_tokens import check_key
from ..local_services.alias_rights import Rights
from ..local_services.definitions import NO_DEFINITIONS, DefinitionFiles, DefinitionPaths, read_paths
from ..local_services.last_run import LastRun
from ..local_services.probes import Prober
from ..local_services.registrations import LocalServices
from ..local_services.runner import CheckRunner, Elsewhere
from ..local_services.scripts import ScriptPolicy
from ..local_services.service_definition import NodeRef as DefinedAt
from ..operator.scrape_targets import agent_meta
from ..replica.writer import Writer
from ..ui.settings import DEFAULT_UI, UiSettings

log = structlog.get_logger(__name__)

LOOPBACK = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class HttpsSettings:
    """The API over TLS, for who is not on this machine. Files are PEM, the key of mode 0600."""

    port: int
    certificate: Path
    key: Path

    def context(self) -> ssl.SSLContext:
        """Raises ConfigError."""
        chain = read_certificates(self.certificate, "--tls-cert")
        return https_server_context(chain, read_key(self.key, "--tls-key"))


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """How an agent runs. Ports may be 0 for free ones; hosts are without port."""

    data_dir: Path
    servers: tuple[str, ...]  # host:port of HTTPS, or http://host:port on this machine
    trust: Trust
    datacenter: str
    node_name: str  # "" keeps the data directory's, or takes the machine's
    advertise: str  # where others reach this machine; "" is what it uses towards the servers
    client_address: str  # where DNS and HTTPS are listened to
    http_port: int
    dns: DnsSettings | None  # None: DNS is not answered; what instances are told is the servers' choice
    sync_interval_s: float
    https: HttpsSettings | None = None  # None: clients of other machines are not served
    scripts: ScriptPolicy = ScriptPolicy.OFF  # whether checks may run programs on this machine
    definitions: DefinitionPaths = NO_DEFINITIONS  # services and checks of this machine
    join_token: str = field(default="", repr=False)  # used where the agent is no member yet
    down_policy: DownPolicy = DownPolicy.EXTEND_CACHE  # who may do what while no server can say
    tokens: Mapping[str, str] = field(default_factory=dict, repr=False)  # by kind (`agent`, `default`)
    xds_port: int | None = -1  # -1: xDS is not served; None: the usual port, or else a free one
    ui: UiSettings = DEFAULT_UI


class AgentProcess:
    """A running agent. Make one with `start`."""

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
        self.http = ""  # host:port
        self.https = ""
        self.dns = ""
        self._clock = SystemClock()
        self._draw = random.SystemRandom().random
        self._closers: list[Callable[[], object]] = []
        self._keep_alive: KeepAlive | None = None
        self.xds = XdsListener(settings.data_dir, self._grpc_addresses)

    @classmethod
    async def start(cls, settings: AgentSettings) -> Self:
        """Everything listens; the servers may be away, but for an agent that has yet to join.

        Raises DataDirProblem, PortTaken, ConfigError, JoinRefused."""
        process = cls(settings)
        try:
            await process._start()
        except BaseException:
            await process.close()
            raise
        return process

    async def _start(self) -> None:
        settings = self.settings
        home = AgentDataDir.open(settings.data_dir, os.urandom)
        self._closers.append(home.close)
        self.node = node = _node(settings, home)
        read_paths(settings.definitions, DefinedAt(node.name, node.datacenter))  # before a token is used up
        member = await self._enter(home)
        log = LocalLog.open(Store(home.path), node, self._stamp)
        self._closers.append(log.close)
        writer = Writer(log, self._clock, os.urandom)
        agent = self.agent = LocalServices(writer, node, port_free, settings.scripts)
        joined = member.acl_secret if member else ""
        tokens = self._tokens = TokenStore(home.path, settings.tokens, lambda: _alive(agent), joined)
        now = self._clock.monotonic
        server_list = ServerList(settings.servers, self._draw, now())
        self.servers = servers = ServerClient(server_list, self._trust(), now)
        self._closers.append(servers.close)
        self._callers = RemoteCallers(servers, settings.datacenter, self._clock, settings.down_policy)
        self._closers.append(self._callers.close)
        pace = SyncIntervals(settings.sync_interval_s, self._draw)
        sync = AntiEntropy(log, node, servers, tokens, self._clock, pace)
        rights, elsewhere = AliasRights(self._callers, tokens), RemoteAlias(servers, tokens).look
        runner = self._runner(log, home.path, rights, elsewhere)
        minter = RemoteMinter(log, node, servers, tokens, sync)
        paths, remember = settings.definitions, tokens.remember_defined
        self.definitions = DefinitionFiles(paths, agent, runner, home.path, remember)
        await self.definitions.load()
        await self._listen(self._parts(log, runner, minter, tokens), tokens)
        self.tasks.spawn(take_name(home, node, sync, servers, tokens), "the node's name")
        self.tasks.spawn(runner.run(), "checks")
        self.tasks.spawn(log.forget(), "tombstones")
        self.tasks.spawn(sync.run(), "anti-entropy")
        self.tasks.spawn(self.definitions.run(), "definitions")
        if all("://" not in it for it in settings.servers):  # a server on this machine alone has no others
            discovery = Discovery(servers, lambda: tokens.own, self._clock, self._draw)
            self.tasks.spawn(discovery.run(), "discovery of servers")
            if keeper := self._keep_alive:
                self.tasks.spawn(
                    discovery.follow(lambda: keeper.membership.https_addresses), "servers of the lease"
                )
        if self._keep_alive:
            self._keep_alive.start()

    async def _enter(self, home: AgentDataDir) -> Membership | None:
        """The agent's membership, with its keeper; None where it has none. Raises as `enter`."""
        settings = self.settings
        servers, name = settings.servers, self.node.name
        member = await enter(
            home.path, settings.join_token, servers, name, settings.datacenter, self._clock, self._draw
        )
        if member is not None:
            files = MembershipFiles(home.path)
            self._keep_alive = KeepAlive(member, files, self._hello, self._clock, self._draw)
            self._closers.append(self._keep_alive.close)
        elif settings.trust.ca_file is None and any("://" not in it for it in servers):
            raise ConfigError(
                "--server: give --tls-ca too, the root of the servers' certificates, or --join-token-file"
            )
        return member

    def _hello(self) -> Hello:
        """What the node's entry in the catalog is made of, should servers not have it."""
        node = self.node
        return Hello(
            node_id=node.id,
            address=node.address,
            tagged_addresses=node.tagged_addresses,
            meta=node.meta,
            version=__version__,
        )

    def _trust(self) -> Trust:
        keep_alive = self._keep_alive
        return replace(
            self.settings.trust, told=lambda: keep_alive.membership.registry_ca_pem if keep_alive else ""
        )

    def _grpc_addresses(self) -> tuple[str, ...]:
        return self._keep_alive.membership.grpc_addresses if self._keep_alive else ()

    def _stamp(self) -> Stamp:
        return Stamp(int(self._clock.wall() * 1000), os.urandom(REQUEST_ID_BYTES))

    def _runner(self, log: LocalLog, folder: Path, rights: Rights, elsewhere: Elsewhere) -> CheckRunner:
        prober = Prober(self.settings.scripts)
        last_run = LastRun(folder, self._clock)
        self.tasks.spawn(last_run.run(), "time of the last run")
        clock, draw, away_s = self._clock, self._draw, last_run.away_s
        runner = CheckRunner(log, self.agent, prober, clock, draw, rights, elsewhere, away_s)
        self._closers.append(runner.close)
        return runner

    def _parts(self, log: LocalLog, runner: CheckRunner, minter: RemoteMinter, tokens: TokenStore) -> Parts:
        return Parts(
            log=log,
            writer=Writer(log, self._clock, os.urandom),
            agent=self.agent,
            runner=runner,
            credentials=minter,
            clock=self._clock,
            draw=self._draw,
            entropy=os.urandom,
            default_allow=False,
            role=self._callers,
            tokens=tokens,
            definitions=self.definitions,
            leaving=self.leaving,
            xds_port=lambda: self.xds.port,
        )

    async def _listen(self, parts: Parts, tokens: TokenStore) -> None:
        reads = CachedReads(self.servers, self._callers, Cache(), self._clock.monotonic)
        forwarder = Forwarder(self.servers, reads, lambda: tokens.of("default"), self.node.name)
        api = Api(parts, LOCAL_ROUTES, forwarder.handle, self.settings.ui)
        self._closers.append(api.close)
        self.http = join(LOOPBACK, await api.start(LOOPBACK, self.settings.http_port))
        if https := self.settings.https:
            host = self.settings.client_address
            self.https = join(host, await api.start(host, https.port, https.context()))
        if dns := self.settings.dns:
            await self._answer_dns(dns, lambda: tokens.of("dns") or dns.token or tokens.of("default"))
        self._closers.append(self.xds.close)
        await self.xds.start(parts, self.settings.xds_port)  # last: its default yields to all other ports

    async def _answer_dns(self, settings: DnsSettings, token: Callable[[], str]) -> None:
        recursors = Recursors(settings.recursors, os.urandom) if settings.recursors else None
        answers = RemoteAnswers(
            self.servers, token, recursors, self._clock.monotonic, settings.choices.aliases
        )
        server = DnsServer(ForwardingResolver(), answers, self._clock.monotonic)
        self._closers.append(server.close)
        host = self.settings.client_address
        self.dns = join(host, await server.start(host, settings.port))

    async def reload(self) -> None:
        """As `PUT /v1/agent/reload`. Raises what DefinitionFiles.reload raises."""
        await self.definitions.reload()

    async def failed(self) -> BaseException:
        """Never: what goes wrong is logged and tried again."""
        never: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        return await never

    def told(self) -> dict[str, str]:
        """Where it listens, for the ready file."""
        return {
            "http": self.http,
            "https": self.https,
            "dns": self.dns,
            "xds": self.xds.address,
            "node": self.node.name,
            "node_id": self.node.id,
        }

    async def close(self) -> None:
        """Stops telling servers, stops listening. What is registered stays: a restart is no departure, unless
        somebody has asked the agent to leave."""
        await self.tasks.close()
        if self.leaving.is_set():
            await self._depart()
        for closer in reversed(self._closers):
            ending = closer()
            if asyncio.iscoroutine(ending):
                await ending

    async def _depart(self) -> None:
        """Takes the node out of the catalog. On this disk everything stays: a later start brings it back."""
        if self._keep_alive:
            await self._keep_alive.close()  # or its next word would do so at once
        gone = {"Node": self.node.name}
        try:
            told = await self.servers.ask("PUT", "/v1/catalog/deregister", self._tokens.own, gone)
            if told.status != 200:
                log.warning("the node stays in the catalog", reason=told.body[:500].decode(errors="replace"))
        except WeftError as error:
            log.warning("the node stays in the catalog", reason=str(error))


def _alive(agent: LocalServices) -> set[str]:
    """What tokens are kept for."""
    return {row.id for row in agent.services()} | {check_key(row.id) for row in agent.checks()}


def _node(settings: AgentSettings, home: AgentDataDir) -> Node:
    host = settings.advertise or _address_towards(settings.servers[0])
    names = ("lan", "wan") if ":" in host else ("lan", "lan_ipv4", "wan", "wan_ipv4")
    name = settings.node_name or home.node_name() or machine_name()
    meta = agent_meta(host, settings.client_address, settings.https.port if settings.https else 0)
    return Node(name, host, settings.datacenter, home.node_id, dict.fromkeys(names, host), meta)


def _address_towards(server: str) -> str:
    """The address that this machine uses to reach a server; nothing is sent. Raises ConfigError."""
    parts = urlsplit(server if "://" in server else f"https://{server}")
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(
            parts.hostname, parts.port, type=socket.SOCK_DGRAM
        )[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.connect(address)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise ConfigError(
            f"--server {server}: no way there ({error.strerror or error}): give this machine's address with "
            "--advertise"
        ) from None
