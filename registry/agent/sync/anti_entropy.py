"""Runs anti-entropy after each local change, and periodically.

A full sync fetches the node from the catalog, which costs two reads. Between full syncs, the agent infers the
catalog's state from its own writes. A change costs one write for each service that it affects.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from urllib.parse import quote, urlencode

import structlog

from weft.answers.catalog import NodeServices, Service
from weft.kernel.aio import Tasks
from weft.kernel.backoff import exponential_delay, with_jitter
from weft.kernel.clock import Clock
from weft.kernel.codes import Code, from_headers
from weft.kernel.errors import WeftError
from weft.protocol.holders import REGISTRANT_HEADER

from ...catalog.servers import SERVER_SERVICE
from ...catalog.tables.checks import NODE_ALIVE_ID, PASSING
from ...catalog.tables.nodes import Node, watch_node
from .errors import NodeNameTaken, ServerRefused
from .local_log import LocalLog
from .local_view import NodeView, register_body
from .plan import (
    Deregister,
    NodeState,
    Register,
    RegisterNode,
    Step,
    apply_steps,
    deregister_conflicts,
    deregister_untrue,
    plan,
    plan_health_alone,
    plan_records,
)
from .server_client import ServerClient, ServerResponse
from .tokens import TokenStore

log = structlog.get_logger(__name__)

BATCH_S = 0.05  # changes within this time are sent together; too short for a person or a test to notice
CONCURRENT_MAX = 16  # concurrent calls; a thousand services then sync in one second, not twenty
RETRY_S = 0.5  # the wait after the first failed sync; each further failure doubles it
RETRY_MAX_S = 15.0  # as in Consul
SERVER_OWNED_CHECKS = frozenset((NODE_ALIVE_ID,))
"""The ids of checks that the agent never syncs. Only the servers decide whether the node is alive."""


@dataclass(frozen=True, slots=True)
class SyncIntervals:
    """The time between two full syncs is random, from `interval_s` to twice that."""

    interval_s: float
    random: Callable[[], float]

    def full_sync_delay_s(self) -> float:
        return self.interval_s * (1 + self.random())

    def retry_delay_s(self, failures: int) -> float:
        return with_jitter(exponential_delay(RETRY_S, RETRY_MAX_S, failures - 1), self.random())


class NodeOwnership(Enum):
    """Whether the agent may write its node to the catalog. A clone may not, despite having its tokens."""

    OWN = auto()
    # The agent may be a clone, and has no lease to prove otherwise. It may take over only a failed node.
    IF_FAILED = auto()
    PENDING = auto()
    NONE = auto()


class AntiEntropy:
    """Copies the services and checks of `node` from `local` to the servers' catalog."""

    def __init__(
        self,
        local: LocalLog,
        node: Node,
        servers: ServerClient,
        tokens: TokenStore,
        clock: Clock,
        intervals: SyncIntervals,
        ownership: Callable[[], NodeOwnership] = lambda: NodeOwnership.OWN,
        registrant_query: Callable[[str], dict[str, str]] = lambda _: {},
        has_lease: Callable[[], bool] = lambda: False,
    ) -> None:
        """`registrant_query` returns the parameters by which the servers record who registered a service."""
        self._registrant_query = registrant_query
        self._ownership = ownership
        self._has_lease = has_lease
        self._is_name_taken = False  # at the last full sync, another machine had the node's name
        self._woken = asyncio.Event()
        self._flush_requested = asyncio.Event()  # set by `flush`, to skip the wait of BATCH_S
        self._requested = 0  # how many calls of `request_full_sync` were made
        self._served = 0  # how many of them were served
        self._local = local
        self._view = NodeView()
        self.node = node
        self._servers = servers
        self._tokens = tokens
        self._clock = clock
        self._intervals = intervals
        self._changes = watch_node(node.name)
        self._remote: NodeState | None = None  # the node as the catalog has it, or None if unknown
        self._full_sync_at = 0.0
        self._failures = 0
        self._synced_index = 0
        self._pass_ended = asyncio.Event()
        self._refused: set[str] = set()
        self._offered: set[str] = set()  # the services whose tokens were sent since the last full sync
        self._recorded: set[str] = set()  # those whose tokens the servers have recorded in this sync
        tokens.on_new_token = self._on_new_token

    async def run(self) -> None:
        while True:
            self._woken.clear()
            self._flush_requested.clear()
            index = self._local.view().index
            requested = self._requested
            if self._ownership() in (NodeOwnership.PENDING, NodeOwnership.NONE):
                self._pass_ended.set()
                await self._woken.wait()
                continue
            try:
                await self._sync_once(requested != self._served)
            except WeftError as error:
                await self._back_off(error)
                continue
            self._failures = 0
            self._is_name_taken = False
            self._synced_index = index
            self._served = requested
            self._pass_ended.set()
            left_s = self._full_sync_at - self._clock.monotonic()
            if left_s > 0:
                await self._wait_for_change(index, left_s)
                with suppress(TimeoutError):
                    async with asyncio.timeout(BATCH_S):
                        await self._flush_requested.wait()

    async def _wait_for_change(self, index: int, within_s: float) -> None:
        if self._local.changed_index > index or self._woken.is_set():
            return
        tasks = Tasks()
        try:
            changed = tasks.spawn(self._local.wait((self._changes,), index, within_s), "a local change")
            woken = tasks.spawn(self._woken.wait(), "a sync request")
            await asyncio.wait((changed, woken), return_when=asyncio.FIRST_COMPLETED)
        finally:
            await tasks.close()

    @property
    def is_duplicate_node(self) -> bool:
        ownership = self._ownership()
        lost_name = ownership is NodeOwnership.IF_FAILED and self._is_name_taken
        return ownership is NodeOwnership.NONE or lost_name

    @property
    def has_pending_changes(self) -> bool:
        """Whether a local change waits to be sent. False while syncing fails."""
        return self._synced_index < self._local.changed_index and self._can_sync

    @property
    def _can_sync(self) -> bool:
        return not self._failures and self._ownership() is NodeOwnership.OWN

    async def flush(self) -> bool:
        """Sends the pending changes at once. Returns True when the servers have them, False on a failure."""
        index = self._local.changed_index
        while self._synced_index < index and self._can_sync:
            self._flush_requested.set()
            self._pass_ended.clear()
            await self._pass_ended.wait()
        return self._synced_index >= index

    def request_full_sync(self) -> None:
        """Requests a full sync: the catalog may have lost this node's rows, or its ownership changed."""
        self._requested += 1
        self._woken.set()

    def _on_new_token(self) -> None:
        self._offered.clear()
        self._woken.set()

    async def request_credential(self, service: Service, held: bytes = b"") -> ServerResponse:
        """Asks a server for a new credential of a local instance, or to tie the one with the digest `held` to
        the instance's token. Raises NoServers, OutcomeUnknown."""
        wanted = {"holds": held.hex()} if held else {"credential": ""}
        query = urlencode(wanted | self._registrant_query(service["ID"]))
        tokens = self._tokens.tokens_for_sync(service["ID"])
        return await self._request("PUT", f"{REGISTER}?{query}", tokens, register_body(self.node, service))

    async def wait_synced(self) -> None:
        """Waits until the servers have accepted or refused all registrations.

        Also returns if the agent may not write its node, as when another machine has the node's name.
        """
        index = self._local.changed_index
        requested = self._requested
        while (self._synced_index < index or self._served < requested) and not self.is_duplicate_node:
            self._pass_ended.clear()
            await self._pass_ended.wait()

    async def _back_off(self, error: WeftError) -> None:
        self._remote = None
        self._failures += 1
        self._is_name_taken = isinstance(error, NodeNameTaken)
        self._pass_ended.set()
        pause_s = self._intervals.retry_delay_s(self._failures)
        if self._failures == 1 or isinstance(error, NodeNameTaken):
            log.warning("node sync failed; retrying", error=str(error), retry_s=round(pause_s, 1))
        index = self._local.view().index
        await asyncio.sleep(min(pause_s, RETRY_S))
        # A local change ends the backoff early. The outage may be over, and the change may be urgent, such as
        # a database's new primary.
        if pause_s > RETRY_S:
            await self._wait_for_change(index, pause_s - RETRY_S)

    async def _sync_once(self, force_full: bool) -> None:
        """Runs one sync. Raises NoServers, OutcomeUnknown, ServerRefused, NodeNameTaken."""
        now = self._clock.monotonic()
        if (
            self._remote is None
            or now >= self._full_sync_at
            or force_full
            or self._ownership() is not NodeOwnership.OWN
        ):
            self._remote = await self._fetch_remote_state()
            self._full_sync_at = now + self._intervals.full_sync_delay_s()
            self._offered.clear()
            await self._adopt_tags(self._remote)
        refused = await self._converge()
        removals = [removal for step in refused for removal in deregister_conflicts(step, self._remote)]
        if await self._send_steps(removals):
            refused = await self._converge()
        health = plan_health_alone(refused, self._remote)
        accepted = await self._send_steps(health)
        await self._send_steps(
            deregister_untrue((step for step in health if step not in accepted), self._remote)
        )
        await self._record_tokens()

    async def _record_tokens(self) -> None:
        """Tells the servers of the tokens that they have not recorded, as after an upgrade or a new token."""
        assert self._remote is not None
        if self._tokens.joined_token:
            local = self._view.render(self._local.view(), self.node)
            ids = [
                key for key in local.services if not (key in self._offered or self._tokens.is_recorded(key))
            ]
            await self._send_steps(plan_records(ids, local, self._remote))
        self._tokens.mark_recorded(self._recorded & self._offered)
        self._recorded.clear()

    async def _converge(self) -> list[Register]:
        """Sends the writes that make the catalog match the local state. Returns the refused registrations."""
        assert self._remote is not None
        new_tags = self._local.new_tags
        local = self._view.render(self._local.view(), self.node)
        steps = plan(local, self._remote, SERVER_OWNED_CHECKS, new_tags)
        # Removals come before registrations, so that no reader sees an instance twice.
        for kind in (RegisterNode, Deregister, Register):
            accepted = await self._send_steps([step for step in steps if isinstance(step, kind)])
            owners = [
                step.owner for step in accepted if isinstance(step, Register) and step.owner in new_tags
            ]
            if owners:
                await self._local.mark_tags_synced({owner: new_tags[owner] for owner in owners})
        done = set(map(id, accepted))
        return [step for step in steps if isinstance(step, Register) and id(step) not in done]

    async def _adopt_tags(self, remote: NodeState) -> None:
        """Stores the catalog's tags locally, as Consul does, in case the catalog loses the service."""
        try:
            await self._local.adopt_tags({key: row["Tags"] or () for key, row in remote.services.items()})
        except WeftError as error:  # a full disk must not stop the sync
            log.warning("failed to save the catalog's tags", error=str(error))

    async def _fetch_remote_state(self) -> NodeState:
        name = quote(self.node.name, safe="")
        listing: NodeServices | None = (await self._read(f"/v1/catalog/node/{name}")).json()
        checks = await self._read(f"/v1/health/node/{name}")
        if checks.headers.get("X-Consul-Results-Filtered-By-ACLs"):
            log.warning('ACLs hide local services from the agent token; grant it service_prefix "" read')
        if listing is None or listing["Node"]["Node"] != self.node.name:  # the lookup ignores case
            return NodeState(None)
        node = listing["Node"]
        services = listing["Services"]
        remote = NodeState(node, services, {row["CheckID"]: row for row in checks.json()})
        self._check_name(remote)
        return remote

    async def _read(self, target: str) -> ServerResponse:
        response = await self._request("GET", target)
        if response.status != 200:
            raise ServerRefused("failed to read this node from the catalog", response.status, response.body)
        return response

    async def _request(
        self, method: str, target: str, tokens: Sequence[str] = (), payload: object = None
    ) -> ServerResponse:
        """Tries each of `tokens`, or else of the node's. If all are refused, returns the first refusal."""
        return _decisive(await self._try_tokens(method, target, tokens, payload))

    async def _try_tokens(
        self, method: str, target: str, tokens: Sequence[str], payload: object
    ) -> list[ServerResponse]:
        responses = []
        for secret in tokens or self._tokens.node_tokens:
            responses.append(await self._servers.request(method, target, secret, payload))
            if responses[-1].status != 403:
                break
        return responses

    def _check_name(self, remote: NodeState) -> None:
        """Raises NodeNameTaken if the node belongs to a server, or to another live machine."""
        assert remote.node is not None
        alive = remote.checks.get(NODE_ALIVE_ID)
        # A rebuilt machine finds its predecessor's id on a node that its own lease keeps alive.
        has_other_id = remote.node["ID"] not in ("", self.node.id) and not self._has_lease()
        is_other = has_other_id or self._ownership() is not NodeOwnership.OWN
        if SERVER_SERVICE in remote.services or (is_other and alive and alive["Status"] == PASSING):
            raise NodeNameTaken(
                f"--node-name {self.node.name}: another machine has this name ({remote.node['Address']}, "
                f"id {remote.node['ID']}); choose another name, or stop that machine"
            )

    async def _send_steps(self, steps: Sequence[Step]) -> list[Step]:
        """Sends the catalog writes `steps` in concurrent batches. Returns the accepted ones."""
        accepted: list[Step] = []
        if not steps:
            return accepted
        for begin in range(0, len(steps), CONCURRENT_MAX):
            some = steps[begin : begin + CONCURRENT_MAX]
            done = await asyncio.gather(*map(self._send_step, some), return_exceptions=True)
            for result in done:
                if isinstance(result, BaseException):
                    raise result
                if result:
                    accepted.append(result)
        assert self._remote is not None
        self._remote = apply_steps(self._remote, *accepted)
        return accepted

    async def _send_step(self, step: Step) -> Step | None:
        """Sends one catalog write. Returns `step` if the server has accepted it, and None if it rejects it.

        Raises ServerRefused for 429 and 5xx, which may pass. Also raises NoServers, OutcomeUnknown.
        """
        path, payload, tokens = self._build_request(step)
        offered = [step.owner] if isinstance(step, Register) and step.service else []
        self._offered.update(offered)
        responses = await self._try_tokens("PUT", path, tokens, payload)
        response = _decisive(responses)
        if offered and responses[1:] and from_headers(responses[-1].headers).code is Code.PERMISSION_DENIED:
            self._tokens.mark_revoked(*offered)
        if REGISTRANT_HEADER in response.headers:
            self._recorded.update(offered)
        what = _describe_step(step)
        if response.status == 200:
            self._refused.discard(what)
            return step
        refusal = ServerRefused(what, response.status, response.body)
        if response.status >= 500 or response.status == 429:
            raise refusal
        if what not in self._refused:  # log each refusal only once
            self._refused.add(what)
            log.warning("server rejected a local registration", error=str(refusal))
        return None

    def _build_request(self, step: Step) -> tuple[str, dict[str, object], list[str]]:
        """Returns the path, body and tokens of the HTTP request for `step`. Without any, it is the node's."""
        match step:
            case RegisterNode():
                return REGISTER, register_body(self.node), []
            case Register(owner, service, checks):
                tokens = self._tokens.tokens_for_sync(owner, is_only_health=not service) if owner else []
                # The catalog suspends the credential of an instance that was deregistered behind our back.
                digest = self._tokens.credential_digest(owner) if service else ""
                query = {"resume": digest} if digest else {}
                query |= self._registrant_query(owner) if service else {}
                # Servers ignore a code in the body, where Consul's clients repeat what they have read.
                if any("Code" in check for check in checks):
                    query["codes"] = ",".join(check.get("Code", "") for check in checks)
                path = f"{REGISTER}?{urlencode(query)}" if query else REGISTER
                return path, register_body(self.node, service, checks), tokens
            case Deregister(service_id, check_id):
                ids = {"ServiceID": service_id, "CheckID": check_id}
                return "/v1/catalog/deregister?revoke", {"Node": self.node.name, **ids}, []


REGISTER = "/v1/catalog/register"


def _decisive(responses: Sequence[ServerResponse]) -> ServerResponse:
    return responses[0] if responses[-1].status == 403 else responses[-1]


def _describe_step(step: Step) -> str:
    match step:
        case RegisterNode():
            return "the node"
        case Register(owner, None) if owner:
            return f"the health of service {owner}"
        case Register(owner):
            return f"service {owner}" if owner else "checks of the node"
        case Deregister(service_id, check_id):
            return f"removing {f'service {service_id}' if service_id else f'check {check_id}'}"
