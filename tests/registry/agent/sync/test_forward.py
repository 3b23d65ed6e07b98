"""What of a request goes to a server, and what of its answer comes back."""

import pytest
from aiohttp.test_utils import make_mocked_request
from multidict import CIMultiDict, MultiDict

from registry.agent.sync.forward import _forward_headers, response_timeout_s, strip_token_param
from registry.agent.sync.headers import strip_hop_by_hop
from registry.agent.sync.server_client import REQUEST_TIMEOUT_S
from registry.agent.sync.shared_watches import BLOCKING_MARGIN_S
from registry.api.http.errors import NotFound
from registry.api.http.query import Query


def test_hop_by_hop_headers_are_stripped() -> None:
    given = CIMultiDict(
        [
            *(("Connection", "keep-alive, X-Mine"), ("Keep-Alive", "5"), ("X-Mine", "1"), ("TE", "trailers")),
            *(("Upgrade", "h2c"), ("Transfer-Encoding", "chunked"), ("Proxy-Authorization", "x")),
            *(("X-Consul-Index", "7"), ("Content-Encoding", "gzip"), ("Cache-Control", "max-age=3")),
        ]
    )
    assert dict(strip_hop_by_hop(given)) == {
        "X-Consul-Index": "7",
        "Content-Encoding": "gzip",
        "Cache-Control": "max-age=3",
    }


@pytest.mark.parametrize(
    ("asked", "sent"),
    [
        ("/v1/kv/a%2Fb", "/v1/kv/a%2Fb"),
        ("/v1/kv/a?raw", "/v1/kv/a?raw"),
        ("/v1/kv/a?token=secret", "/v1/kv/a"),
        ("/v1/kv/a?raw&token=secret&index=3", "/v1/kv/a?raw&index=3"),
        ("/v1/kv/a?%74oken=secret&raw", "/v1/kv/a?raw"),
    ],
)
def test_token_is_stripped_from_forwarded_url(asked: str, sent: str) -> None:
    assert strip_token_param(asked) == sent


@pytest.mark.parametrize("asked", ["*", "", "evil.example/v1/kv/a", "@evil.example/"])
def test_non_path_request_target_is_not_forwarded(asked: str) -> None:
    with pytest.raises(NotFound):
        strip_token_param(asked)


def test_blocking_query_timeout_covers_wait_plus_jitter() -> None:
    assert response_timeout_s(Query(MultiDict())) == REQUEST_TIMEOUT_S
    assert response_timeout_s(Query(MultiDict(index="5", wait="160s"))) == 160 + 10 + BLOCKING_MARGIN_S
    assert response_timeout_s(Query(MultiDict(hash="abc", wait="16s"))) == 17 + BLOCKING_MARGIN_S


def test_forwarded_write_appends_x_forwarded_for() -> None:
    """A server on the same machine must not take callers of this agent for programs of the machine."""
    given = {"X-Forwarded-For": "10.0.0.9", "X-Consul-Token": "theirs"}
    sent = _forward_headers(make_mocked_request("PUT", "/v1/catalog/register", given), "mine")
    assert sent.getall("X-Forwarded-For") == ["10.0.0.9, unknown"]
    assert sent.getall("X-Consul-Token") == ["mine"]
