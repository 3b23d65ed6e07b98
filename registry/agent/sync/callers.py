"""Resolves tokens at an agent: fetches their rules from the servers, and caches them.

The agent fetches the rules again after `FRESH_S`, and for each write, so a changed policy applies here as
soon as on the servers. While no server answers, the down policy decides (Consul's `acl.down_policy`).
"""

import asyncio
import hashlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any, Protocol
from urllib.parse import urlencode

from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError

from ...acl.authorizer import DEFAULT_ALLOW, Authorizer
from ...acl.caller import UNRESTRICTED, Caller, DeniedByDownPolicy
from ...acl.rules import Rules, parse_rules
from ...acl.runs import Runs
from ...acl.templates import node_identity, service_identity, templated_policy
from ...catalog.state import State
from ...catalog.tables.acl_roles import Grants, NodeIdentity, ServiceIdentity
from ...catalog.tables.acl_tokens import ANONYMOUS_ACCESSOR, Login, Token
from ...errors import NoServers
from ...identity.errors import TokenUnknown
from ...liveness.cached_tokens import ANY, CACHED_MAX, machine_token_name
from .exchange import ServerResponse

FRESH_S = 0.05  # how long a token lookup is reused: half the time within which a changed policy must apply
RETRY_S = 1.0  # the pause between lookups while no server answers, so that most requests do not wait
PATIENCE_S = 3.0  # for the lookup of a cached token; a supervisor gives up its health report after 5 s
RENEW_S = 1.5  # for the look-ups of outdated tokens, which delay a heartbeat
SELF = "/v1/acl/token/self?expanded"
NEVER = float("inf")
UNVERIFIED = "unverified: no server was reachable"  # the audit log's actor for a token that is not cached


class DownPolicy(StrEnum):
    """How the agent treats tokens while no server answers."""

    ALLOW = "allow"  # acts like the default policy "allow"
    DENY = "deny"
    EXTEND_CACHE = "extend-cache"  # uses cached rights until the token expires; refuses uncached tokens
    ASYNC_CACHE = "async-cache"  # like extend-cache, but always refreshes in the background


@dataclass(frozen=True, slots=True)
class CachedToken:
    """The result of a token lookup. `fingerprint` changes whenever the token's rights change."""

    caller: Caller | None  # None: there is no such token
    fingerprint: str
    expires_at: float  # seconds since the Unix epoch
    asked_at: float  # on the monotonic clock
    answered_at: float


class ServerRequests(Protocol):
    """The part of `ServerClient` that this module uses."""

    async def request(self, method: str, target: str, token: str) -> ServerResponse:
        """Sends an HTTP request to a server, and returns the response. Raises NoServers, OutcomeUnknown."""


class RemoteCallers:
    """Resolves tokens through the servers. It ignores policies that do not apply in `datacenter`."""

    def __init__(
        self,
        servers: ServerRequests,
        datacenter: str,
        clock: Clock,
        down_policy: DownPolicy = DownPolicy.EXTEND_CACHE,
        node: str = "",
    ) -> None:
        self._node = node
        self._look_up = f"{SELF}&{urlencode({'agent-node': node})}" if node else SELF
        self.default_allow = False
        self._down_policy = down_policy
        self._is_cut_off = False
        self._failed_at = -RETRY_S
        self._tasks = Tasks()
        self._servers = servers
        self._datacenter = datacenter
        self._clock = clock
        self._cache: dict[str, CachedToken] = {}  # by secret
        self._locks: dict[str, asyncio.Lock] = {}

    def is_cut_off(self) -> bool:
        """Whether the last token lookup failed or is overdue. Each API write begins with such a lookup."""
        return self._is_cut_off

    async def close(self) -> None:
        await self._tasks.close()

    async def refresh(self, secret: str, since: float = 0.0) -> None:
        """Refreshes the cached token if a server is reachable. Skips the lookup if the cached result is fresh
        and was requested no earlier than `since`, a monotonic time."""
        if not self._needs_refresh(secret, since):
            return
        if secret in self._cache and self._down_policy is DownPolicy.ASYNC_CACHE:
            if secret not in self._locks:
                self._tasks.spawn(self._refresh_locked(secret, since), "token")
        elif secret in self._cache and self._down_policy is not DownPolicy.DENY:
            lookup = self._tasks.spawn(self._refresh_locked(secret, since), "token")
            await asyncio.wait((lookup,), timeout=PATIENCE_S)
            if lookup.done():
                lookup.result()
            else:
                self._is_cut_off = True
        else:
            await self._refresh_locked(secret, since)

    def cached_names(self) -> frozenset[str]:
        """Names the tokens that would work here in an outage. A local secret does so without a look-up."""
        if self._down_policy is DownPolicy.DENY:
            return frozenset()
        if self._down_policy is DownPolicy.ALLOW:
            return frozenset([ANY])
        names = (self._name_of(token.caller) for token in self._cache.values() if token.caller)
        return frozenset([machine_token_name(self._node), *names])

    async def renew(self, names: Collection[str]) -> None:
        """Looks these tokens up again, because they have lost rights. Forgets those that get no answer."""
        since = self._clock.monotonic()

        def outdated() -> list[str]:
            old = ((secret, token.caller) for secret, token in self._cache.items() if token.asked_at < since)
            return [
                secret
                for secret, caller in old
                if caller and (ANY in names or self._name_of(caller) in names)
            ]

        with suppress(TimeoutError):
            async with asyncio.timeout(RENEW_S):
                for secret in [*self._locks, *outdated()]:  # a look-up under way may bring old rights
                    await self._refresh_locked(secret, since)
        for secret in outdated():
            del self._cache[secret]

    def _name_of(self, caller: Caller) -> str:
        return machine_token_name(self._node) if caller.runs else caller.accessor_id

    def _needs_refresh(self, secret: str, since: float) -> bool:
        token = self._cache.get(secret)
        is_current = token is not None and self._is_fresh(token) and token.asked_at >= since
        return not is_current and not self._has_just_failed()

    def _is_fresh(self, token: CachedToken | None) -> bool:
        return token is not None and self._clock.monotonic() - token.answered_at < FRESH_S

    def _has_just_failed(self) -> bool:
        return self._is_cut_off and self._clock.monotonic() - self._failed_at < RETRY_S

    async def _refresh_locked(self, secret: str, since: float) -> None:
        lock = self._locks.setdefault(secret, asyncio.Lock())
        try:
            async with lock:  # concurrent requests with the same token share one lookup
                if self._needs_refresh(secret, since):
                    await self._fetch_token(secret)
        finally:
            if not lock.locked():
                self._locks.pop(secret, None)

    async def _fetch_token(self, secret: str) -> None:
        asked_at = self._clock.monotonic()
        try:
            response = await self._servers.request("GET", self._look_up, secret)
            token = self._parse_token(response, asked_at, self._cache.get(secret))
        except WeftError:
            token = None
        self._is_cut_off = token is None
        if token is None:
            self._failed_at = self._clock.monotonic()
            return
        if len(self._cache) >= CACHED_MAX:
            self._cache.clear()
        self._cache[secret] = token

    def _parse_token(
        self, response: ServerResponse, asked_at: float, known: CachedToken | None
    ) -> CachedToken | None:
        """Parses the response to a token lookup. Returns None if the server could not do the lookup."""
        times = asked_at, self._clock.monotonic()
        self.default_allow = response.headers.get("X-Consul-Default-ACL-Policy") == "allow"
        if response.status == 401:
            return CachedToken(UNRESTRICTED, "", NEVER, *times)
        if response.status == 403:
            return CachedToken(None, "", NEVER, *times)
        if response.status != 200:
            return None
        fingerprint = hashlib.sha256(response.body + b"%d" % self.default_allow).hexdigest()
        if known and known.fingerprint == fingerprint:
            return CachedToken(known.caller, fingerprint, known.expires_at, *times)
        document = response.json()
        runs = _parse_runs(document)
        rules = parse_token_rules(document, self._datacenter)
        may = runs.reads if runs else Authorizer(rules, default_allow=self.default_allow)
        accessor = str(document["AccessorID"])
        caller = Caller(may, accessor, accessor == ANONYMOUS_ACCESSOR, _holder(document), runs)
        return CachedToken(caller, fingerprint, _parse_expiry(document), *times)

    def assume(self, secret: str, caller: Caller) -> None:
        """Gives a token that is not cached these rights, until a server answers."""
        self._cache.setdefault(secret, CachedToken(caller, UNVERIFIED, NEVER, -NEVER, -NEVER))

    def get_cached(self, secret: str) -> CachedToken:
        """Returns the cached token. Raises TokenUnknown, or in an outage NoServers or PermissionDenied."""
        token = self._cache.get(secret)
        if self._is_cut_off and not self._is_fresh(token):
            token = self._apply_down_policy(token)
        if token is None:
            raise NoServers("No known Consul servers")
        if token.caller is None or token.expires_at <= self._clock.wall():
            raise TokenUnknown("ACL not found")
        return token

    def _apply_down_policy(self, token: CachedToken | None) -> CachedToken | None:
        """Applies the down policy to the cached token. Raises PermissionDenied."""
        if self._down_policy is DownPolicy.ALLOW:
            known = token.caller if token and token.caller else Caller(DEFAULT_ALLOW, holder=UNVERIFIED)
            return CachedToken(
                Caller(DEFAULT_ALLOW, known.accessor_id, holder=known.holder), "down", NEVER, 0.0, 0.0
            )
        if self._down_policy is DownPolicy.DENY:
            raise DeniedByDownPolicy("Permission denied: no server is reachable (down policy: deny)")
        return token

    def caller(self, _state: State, secret: str) -> Caller:
        """Returns the identity and rights of the token `secret`, from the cache.

        Raises TokenUnknown, NoServers, PermissionDenied.
        """
        caller = self.get_cached(secret).caller
        assert caller is not None  # for the type checker
        return caller


def _holder(document: dict[str, Any]) -> str:
    """Returns the display name of an ACL token, given as API JSON, as the servers' audit logs show it."""
    login = document.get("Login") or {}
    services = tuple(
        ServiceIdentity(identity["ServiceName"]) for identity in document.get("ServiceIdentities") or ()
    )
    nodes = tuple(NodeIdentity(identity["NodeName"], "") for identity in document.get("NodeIdentities") or ())
    token = Token(
        document["AccessorID"],
        description=document.get("Description", ""),
        grants=Grants(service_identities=services, node_identities=nodes),
        auth_method=document.get("AuthMethod", ""),
        login=Login(login.get("Issuer", ""), login.get("Subject", ""), ()),
        login_name=login.get("Name", ""),
    )
    return token.display_name


def _parse_runs(document: dict[str, Any]) -> Runs | None:
    if not (runs := document.get("Runs")):
        return None
    return Runs(
        runs["Node"], frozenset(runs["Services"]), runs["Instances"], runs["ReadsCatalog"], runs["Entry"]
    )


def _parse_expiry(document: dict[str, Any]) -> float:
    text = document.get("ExpirationTime")
    return datetime.fromisoformat(text).timestamp() if text else NEVER


def parse_token_rules(document: dict[str, Any], datacenter: str) -> Iterator[Rules]:
    for policy in document["ExpandedPolicies"]:
        if _applies_in_datacenter(policy, datacenter):
            yield parse_rules(policy["Rules"])
    for grants in (document, *document["ExpandedRoles"]):
        for service in grants.get("ServiceIdentities") or ():
            if _applies_in_datacenter(service, datacenter):
                yield service_identity(service["ServiceName"])
        for node in grants.get("NodeIdentities") or ():
            if node["Datacenter"] == datacenter:
                yield node_identity(node["NodeName"])
        for templated in grants.get("TemplatedPolicies") or ():
            if _applies_in_datacenter(templated, datacenter):
                name = (templated.get("TemplateVariables") or {}).get("Name", "")
                yield templated_policy(templated["TemplateName"], name)


def _applies_in_datacenter(row: dict[str, Any], datacenter: str) -> bool:
    return datacenter in (row.get("Datacenters") or (datacenter,))
