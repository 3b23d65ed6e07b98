"""registry.agent.sync.cached_reads: what an agent tells from memory, and to whom."""

import asyncio
from typing import Any

import pytest
from multidict import CIMultiDict, MultiDict

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync.cache import Cache
from registry.agent.sync.cached_reads import CachedReads, parse_cache_control
from registry.agent.sync.callers import NEVER, CachedToken
from registry.agent.sync.exchange import OpenResponse, ServerRequest
from registry.api.http.query import Query
from registry.errors import NoServers
from registry.identity.errors import TokenUnknown

PATH = "/v1/health/service/web"


class Answers:
    """A server's answer, then none; `gone` happens while a request waits."""

    def __init__(self) -> None:
        self.left = 1
        self.gone = lambda: None

    async def send(self, _asked: ServerRequest) -> Any:
        if not self.left:
            self.gone()
            raise NoServers("No known Consul servers")
        self.left -= 1
        return OpenResponse(200, CIMultiDict({"X-Consul-Index": "7"}), b"[]")


class Tokens:
    """What is known of the one token."""

    def __init__(self) -> None:
        self.fingerprint: str | None = "rules"

    async def refresh(self, _secret: str) -> None: ...

    def get_cached(self, _secret: str) -> CachedToken:
        if self.fingerprint is None:
            raise TokenUnknown("ACL not found")
        return CachedToken(UNRESTRICTED, self.fingerprint, NEVER, 0.0, 0.0)


@pytest.mark.invariant("rights")
@pytest.mark.parametrize(
    ("fingerprint", "refusal"), [("rules", None), ("others", NoServers), (None, TokenUnknown)]
)
@pytest.mark.parametrize("while_it", ["waits", "is paced"])
async def test_cached_blocking_query_rechecks_acls_after_waiting(
    monkeypatch: pytest.MonkeyPatch, while_it: str, fingerprint: str | None, refusal: type[Exception] | None
) -> None:
    servers, tokens = Answers(), Tokens()
    reads = CachedReads(servers, tokens, Cache(), lambda: 0.0)  # type: ignore[arg-type]

    def change() -> None:
        tokens.fingerprint = fingerprint

    async def sleep(_seconds: float) -> None:
        if while_it == "is paced":
            change()

    if while_it == "waits":
        servers.gone = change
    monkeypatch.setattr(asyncio, "sleep", sleep)
    wish = parse_cache_control("GET", PATH, Query(MultiDict({"stale": "", "index": "7", "wait": "60s"})), {})
    assert wish is not None
    asked = ServerRequest("GET", PATH, {})
    assert (await reads.serve(asked, wish, "secret")).status == 200
    if refusal is None:
        told: Any = await reads.serve(asked, wish, "secret")
        assert (told.head, told.headers["X-Cache"]) == (b"[]", "HIT")
    else:
        with pytest.raises(refusal):
            await reads.serve(asked, wish, "secret")
