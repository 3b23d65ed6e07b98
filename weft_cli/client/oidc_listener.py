"""The loopback listener to which an identity provider redirects the browser (RFC 8252, section 7.3)."""

import errno
import hmac
import queue
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl

from weft.kernel.addresses import is_ipv6, join_host_port
from weft.kernel.errors import PortTaken

PATH = "/oidc/callback"
IDLE_S = 10.0  # browsers open connections that they never use
RESPONSE_S = 2.0  # how long the command waits for the browser to get its page
POLL_S = 0.05  # how soon a listener notices that it should stop
SUCCEEDED = "You are signed in to Weft. You can close this tab."
FAILED = "The sign-in failed. The terminal shows why."
STRAY = "This request does not belong to the sign-in that `weft login` is waiting for."


class Callback:
    """Passes one sign-in's redirect from the listener to the waiting command.

    The browser gets its page only once the result of the sign-in is known.
    """

    def __init__(self, uri: str) -> None:
        self.uri = uri
        self._state = ""
        self._queries: queue.SimpleQueue[dict[str, str]] = queue.SimpleQueue()
        self._page = FAILED
        self._has_arrived = False
        self._finished = threading.Event()
        self._responded = threading.Event()

    def expect(self, state: str) -> None:
        self._state = state

    def wait(self, timeout_s: float) -> dict[str, str] | None:
        """Returns the parameters of the redirect that has the expected state, or None after the time-out."""
        try:
            return self._queries.get(timeout=timeout_s)
        except queue.Empty:
            return None

    def finish(self, page: str) -> None:
        self._page = page
        self._finished.set()
        if self._has_arrived:
            self._responded.wait(RESPONSE_S)

    def serve(self, request: _Handler) -> None:
        path, _, text = request.path.partition("?")
        query = dict(parse_qsl(text))
        is_ours = self._state and hmac.compare_digest(query.get("state", "").encode(), self._state.encode())
        if path != PATH or not is_ours or not query.keys() & {"code", "error"}:
            request.respond(400, STRAY)
            return
        self._has_arrived = True
        self._queries.put(query)
        self._finished.wait()
        try:
            request.respond(200, self._page)
        finally:
            self._responded.set()


@contextmanager
def listen_for_callback(host: str, port: int) -> Iterator[Callback]:
    """Listens for the provider's redirect while the block runs. Raises PortTaken.

    The browser gets the success page if the block ends without an error, and otherwise the failure page.
    """
    address = join_host_port(host, port)
    callback = Callback(f"http://{address}{PATH}")
    page = FAILED
    with ExitStack() as stack:
        # A browser may try either address of localhost.
        ips = ("127.0.0.1", "::1") if host == "localhost" else (host,)
        for ip in ips:
            try:
                server = stack.enter_context(_Server(ip, port, callback))
            except OSError as error:
                if host == "localhost" and ip == "::1" and error.errno != errno.EADDRINUSE:
                    continue  # IPv6 is off
                raise PortTaken(
                    f"cannot listen on {address} ({error.strerror}): end any other login, "
                    "or use --device or --oidc-callback-listen-addr"
                ) from error
            threading.Thread(target=server.serve_forever, args=(POLL_S,), daemon=True).start()
            stack.callback(server.shutdown)
        try:
            yield callback
            page = SUCCEEDED
        finally:
            callback.finish(page)


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, ip: str, port: int, callback: Callback) -> None:
        self.address_family = socket.AF_INET6 if is_ipv6(ip) else socket.AF_INET
        self.callback = callback
        super().__init__((ip, port), _Handler)


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = IDLE_S

    def handle(self) -> None:
        with suppress(OSError):  # the client has left
            super().handle()

    def do_GET(self) -> None:
        self.server.callback.serve(self)

    def respond(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(text.encode())))
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        """Logs nothing, because the request line holds the code."""
