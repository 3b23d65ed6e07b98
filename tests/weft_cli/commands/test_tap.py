"""A line of `weft tap` says how a call ended where its statuses do not."""

import pytest

from weft_cli.commands.tap import _format_event


@pytest.mark.parametrize(
    ("told", "words"),
    [
        ({"http_status": 0, "outcome": "given_up"}, "-  given up"),
        ({"http_status": 0, "outcome": "cancelled"}, "-  cancelled"),
        ({"http_status": 0, "grpc_status": 1, "outcome": "cancelled"}, "-  CANCELLED"),
        ({"http_status": 200, "outcome": "failed"}, "200  cut off"),
        ({"http_status": 503, "outcome": "failed"}, "503"),
        ({"http_status": 200, "grpc_status": 14}, "200  UNAVAILABLE"),  # of an older sidecar
    ],
)
def test_tap_line_shows_call_outcome(told: dict[str, object], words: str) -> None:
    assert f"GET /  {words}  7ms" in _format_event({"method": "GET", "path": "/", "duration_ms": 7, **told})


def test_grpc_message_stays_on_its_line() -> None:
    assert _format_event({"grpc_message": "no\n\x1b[2Jcart"}).endswith(r'  "no\n\u001b[2Jcart"')
