"""A write waits for a registry of this machine that is starting. A slow registry is not an absent one."""

import itertools
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.support.processes import free_port
from weft.api_client.client import START_S, ApiClient
from weft.kernel.errors import Unavailable
from weft.kernel.outgoing.connecting import HttpConnection


class Late:
    """A registry that begins to listen while somebody waits for it."""

    def __init__(self) -> None:
        self.port = free_port()
        self.naps = 0
        self.taken: list[str] = []
        self._server: HTTPServer | None = None

    def sleep(self, _seconds: float) -> None:
        """Stands for the pause between two attempts."""
        self.naps += 1
        if self.naps == 3:
            self._server = HTTPServer(("127.0.0.1", self.port), self._handler())
            threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        taken = self.taken

        class Handler(BaseHTTPRequestHandler):
            def do_PUT(self) -> None:
                taken.append(self.path)
                self.send_response(200)
                self.send_header("Content-Length", "4")
                self.end_headers()
                self.wfile.write(b"true")

            def log_message(self, *_: object) -> None:
                pass

        return Handler

    def close(self) -> None:
        if self._server:
            self._server.shutdown()
            self._server.server_close()


@pytest.fixture
def late(monkeypatch: pytest.MonkeyPatch) -> Iterator[Late]:
    found = Late()
    monkeypatch.setattr("weft.api_client.client.time.sleep", found.sleep)
    yield found
    found.close()


def test_a_write_waits_for_a_registry_that_is_starting(
    late: Late, capsys: pytest.CaptureFixture[str]
) -> None:
    assert ApiClient(f"127.0.0.1:{late.port}").call("PUT", "/v1/x") is True
    assert (late.naps, late.taken) == (3, ["/v1/x"])
    told = capsys.readouterr()
    assert told.out == ""
    assert (
        told.err == f"no registry answers at 127.0.0.1:{late.port} yet: waiting up to {START_S:g} s for one\n"
    )


def test_wait_for_starting_registry_times_out(late: Late, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = itertools.count(0.0, START_S / 2)
    monkeypatch.setattr("weft.api_client.client.time.monotonic", lambda: next(clock))
    with pytest.raises(Unavailable, match="no registry answers"):
        ApiClient(f"127.0.0.1:{late.port}").call("PUT", "/v1/x")
    assert late.naps == 1


def test_read_does_not_wait_for_registry_to_start(late: Late, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(Unavailable):
        ApiClient(f"127.0.0.1:{late.port}").get("/v1/x")
    assert (late.naps, capsys.readouterr().err) == (0, "")


@pytest.mark.parametrize(
    ("host", "error"), [("registry.invalid", ConnectionRefusedError()), ("127.0.0.1", TimeoutError())]
)
def test_write_fails_immediately_unless_local_registry_refuses_connection(
    late: Late, monkeypatch: pytest.MonkeyPatch, host: str, error: OSError
) -> None:
    def connect(_connection: HttpConnection) -> None:
        raise error

    monkeypatch.setattr(HttpConnection, "connect", connect)
    with pytest.raises(Unavailable, match="no registry answers"):
        ApiClient(f"{host}:{late.port}").call("PUT", "/v1/x")
    assert late.naps == 0


@pytest.mark.parametrize(
    ("method", "advice"),
    [("POST", "retry"), ("PUT", "the change may still take effect, so check before you retry")],
)
def test_registry_that_does_not_answer_a_request_in_time_is_called_slow(method: str, advice: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(Unavailable) as raised:
            ApiClient(address, timeout_s=0.25).call(method, "/v1/x")
    slow = f"the registry at {address} got the request, but is too slow or hangs (no answer in 0.25 s)"
    assert str(raised.value) == f"{slow}: {advice}"
    assert isinstance(raised.value.__cause__, TimeoutError)  # by which doctor knows a frozen agent
