"""What may be answered from memory, to whom, and how much of it there is."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from multidict import CIMultiDict, MultiDict

from registry.agent.sync.cache import (
    ENTRY_BYTES_MAX,
    Cache,
    CachedResponse,
    Key,
    is_discovery_path,
    make_cache_key,
)
from registry.agent.sync.cached_reads import FRESH_S, STALE_MAX_S, CacheControl, parse_cache_control
from registry.api.http.errors import BadRequest
from registry.api.http.query import Query

HEALTH = "/v1/health/service/web"


def kept(body: bytes = b"x", at: float = 0.0) -> CachedResponse:
    return CachedResponse({}, body, at)


def key(target: str = HEALTH, secret: str = "s", fingerprint: str = "f", encoding: str = "") -> Key:
    return make_cache_key(target, secret, fingerprint, encoding)


@pytest.mark.invariant("caches")
def test_cache_key_includes_everything_that_affects_response() -> None:
    others = [
        key(target="/v1/health/service/api"),
        key(target=f"{HEALTH}?passing"),
        key(target=f"{HEALTH}?tag=a"),
        key(target=f"{HEALTH}?tag=a&tag=b"),
        key(target=f"{HEALTH}?tag=b&tag=a"),
        key(target=f"{HEALTH}?filter=Service.Port%3D%3D80"),
        key(target=f"{HEALTH}?near=n1"),
        key(target=f"{HEALTH}?dc=dc2"),
        key(target=f"{HEALTH}?pretty"),
        key(secret="another"),
        key(fingerprint="rules that have changed"),
        key(encoding="gzip"),
    ]
    assert len({key(), *others}) == len(others) + 1


def test_cache_key_ignores_blocking_and_staleness_parameters() -> None:
    asked = f"{HEALTH}?cached&stale&index=7&wait=3s&max_stale=1s"
    assert key(target=asked) == key()


TEXTS = st.text(
    st.characters(exclude_characters="#&=?+%\0", codec="ascii", exclude_categories=["C"]), max_size=4
)


@given(one=st.lists(st.tuples(TEXTS, TEXTS), max_size=3), other=st.lists(st.tuples(TEXTS, TEXTS), max_size=3))
def test_different_queries_never_share_a_key(
    one: list[tuple[str, str]], other: list[tuple[str, str]]
) -> None:
    def target(pairs: list[tuple[str, str]]) -> str:
        return HEALTH + "?" + "&".join(f"x{name}={value}" for name, value in pairs)

    assert (key(target(one)) == key(target(other))) == (one == other)


def test_cache_key_repr_hides_secret() -> None:
    assert "hush" not in repr(key(secret="hush"))


def test_least_recently_used_entry_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.agent.sync.cache.ENTRIES_MAX", 2)
    cache = Cache()
    for name in "ab":
        cache.put(key(name), kept())
    assert cache.get(key("a"))
    cache.put(key("c"), kept())
    assert cache.get(key("b")) is None
    assert cache.get(key("a"))


@given(st.lists(st.tuples(st.sampled_from("abcdef"), st.integers(0, 60_000)), max_size=40))
def test_cache_size_in_bytes_is_tracked_and_bounded(puts: list[tuple[str, int]]) -> None:
    cache = Cache(bytes_max=100_000)
    for name, size in puts:
        cache.put(key(name), kept(b"x" * size))
        assert cache.size_bytes <= 100_000
    for name in "abcdef":
        cache.drop(key(name))
    assert (cache.size_bytes, len(cache)) == (0, 0)


def test_oversized_response_is_not_cached_and_evicts_old_entry() -> None:
    cache = Cache()
    cache.put(key(), kept(b"small"))
    cache.put(key(), kept(b"x" * (ENTRY_BYTES_MAX + 1)))
    assert cache.get(key()) is None, "the older answer would be wrong by now"


@pytest.mark.parametrize(
    "path",
    [
        "/v1/kv/health",
        "/v1/acl/tokens",
        "/v1/session/list",
        "/v1/agent/connect/ca/leaf/web",
        "/v1/event/list",
    ],
)
def test_secrets_and_locks_are_never_cached(path: str) -> None:
    assert not is_discovery_path(path)
    assert parse_cache_control("GET", path, Query(MultiDict(cached="")), {}) is None


def wish(query: dict[str, str], control: str = "", method: str = "GET") -> CacheControl | None:
    headers = CIMultiDict({"Cache-Control": control}) if control else CIMultiDict[str]()
    return parse_cache_control(method, HEALTH, Query(MultiDict(query)), headers)


def test_only_stale_or_cached_reads_use_cache() -> None:
    assert wish({}) is None
    assert wish({"consistent": ""}) is None
    assert wish({"stale": ""}, method="PUT") is None
    assert wish({"cached": "", "near": "_ip"}) is None, "who asks from where is no part of the key"
    with pytest.raises(BadRequest):
        wish({"cached": "", "consistent": ""})
    with pytest.raises(BadRequest):
        wish({"cached": ""}, "max-age=x")


def test_client_controls_maximum_cache_age() -> None:
    assert wish({"cached": ""}) == CacheControl(True, FRESH_S, STALE_MAX_S, 0)
    assert wish({"cached": ""}, "max-age=30, stale-if-error=60") == CacheControl(True, 30, 60, 0)
    assert wish({"cached": ""}, "must-revalidate") == CacheControl(True, 0, STALE_MAX_S, 0)
    assert wish({"stale": ""}) == CacheControl(False, FRESH_S, STALE_MAX_S, 0)
    assert wish({"max_stale": "10s"}) == CacheControl(False, FRESH_S, 10, 0)
    assert wish({"cached": "", "index": "5", "wait": "9s"}) == CacheControl(True, FRESH_S, STALE_MAX_S, 9)
