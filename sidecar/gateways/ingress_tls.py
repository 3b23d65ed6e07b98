"""TLS towards clients from outside: certificates by SNI, and a transport that can be half-closed.

asyncio's TLS transport ends both directions at once, which cuts off the answer of a TCP service and the last
response of HTTP/1.1. It also has no bound on handshakes under way.
"""

import asyncio
import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

import structlog

from weft.identity.site_certificates import Candidate, CertificateSelector, parse_leaf
from weft.identity.tls import https_server_context
from weft.kernel.errors import ConfigError

from ..config.ingress import Certificate, PortTls
from ..proxy import small_reads
from ..proxy.client_hello import Hello, server_name
from ..proxy.cuts import report_cut
from ..proxy.listener import TLS_HANDSHAKE_S
from .client_certificates import UNREADABLE, ClientCertificate, ClientPolicy, client_certificate
from .ingress_sessions import Sessions

if TYPE_CHECKING:
    from .ingress_manager import IngressManager

HANDSHAKES_MAX = 1024  # concurrent handshakes per port, at about 50 kB each; the oldest is dropped first
RECORD_BYTES = 16 * 1024  # the largest plaintext of a TLS record (RFC 8446, 5.1)
_UNUSABLE = (ConfigError, ssl.SSLError, ValueError)

_PROBLEMS = {
    "handshake": f"the client's handshake failed, or took over {TLS_HANDSHAKE_S:g} s",
    "too_many": f"over {HANDSHAKES_MAX} handshakes are in progress",
    "no_certificate": "the port has no usable certificate",
    "malformed": "the client sent a malformed TLS record",
    "untrusted": "the client has no valid certificate from the CACertificates of FrontendValidation",
}

log = structlog.get_logger(__name__)


class Contexts:
    def __init__(self, tls: PortTls, alpn: Sequence[str]) -> None:
        self.tls = tls
        self.clients = ClientPolicy(tls.client_roots_pem, tls.is_client_optional)
        self.offers = CertificateSelector(self._load_certificates(alpn))

    def _load_certificates(self, alpn: Sequence[str]) -> Iterator[Candidate[Sessions]]:
        for certificate in self.tls.certificates:
            try:
                context = _make_context(self.tls, certificate, alpn)
                self.clients.apply_to(context)
            except _UNUSABLE as error:
                log.error("failed to load a TLS certificate", certificate=certificate.name, error=str(error))
            else:
                yield Candidate(
                    Sessions(context), parse_leaf(certificate.chain_pem.decode()), certificate.is_spare
                )

    def pick_by_sni(self, name: str, now: float) -> Sessions | None:
        offer = self.offers.select(name, now) or self.offers.default(now)
        return offer.value if offer else None


def _make_context(tls: PortTls, certificate: Certificate, alpn: Sequence[str]) -> ssl.SSLContext:
    if "/" in certificate.name and not certificate.chain_pem:
        raise ConfigError("the certificate is not issued yet; see `weft doctor`")
    if not certificate.key_pem:
        raise ConfigError("the certificate has no private key in the registry; write its inline-certificate")
    context = https_server_context(certificate.chain_pem, certificate.key_pem)
    context.minimum_version = ssl.TLSVersion.TLSv1_2 if tls.allows_1_2 else ssl.TLSVersion.TLSv1_3
    context.maximum_version = ssl.TLSVersion.TLSv1_3 if tls.allows_1_3 else ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_ciphers(tls.ciphers)
    context.set_alpn_protocols(alpn)
    return context


class TlsConnection(asyncio.Protocol, asyncio.Transport):
    """A TLS layer. It is the socket's protocol, and the inner protocol's transport."""

    _socket: asyncio.Transport
    _timer: asyncio.TimerHandle
    _tls: ssl.SSLObject
    client: ClientCertificate | None = None

    def __init__(self, contexts: Contexts, manager: IngressManager) -> None:
        self._manager = manager
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._contexts = contexts
        self._hello: bytes | None = b""  # the buffered ClientHello; None once a certificate is picked
        self._inner: asyncio.Protocol | None = None  # None during the handshake
        self._read_ended = False
        self._write_ended = False

    # --- as the socket's protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._timer = asyncio.get_running_loop().call_later(TLS_HANDSHAKE_S, self.fail, "handshake")
        handshakes = self._manager.handshakes
        if len(handshakes) >= HANDSHAKES_MAX:
            next(iter(handshakes)).fail("too_many")
        handshakes[self] = None

    def fail(self, reason: str) -> None:
        self._manager.conn_stats.count_refusal(reason)
        report_cut(self._manager.telemetry, "tls_failed", problem=_PROBLEMS[reason])
        self._end_handshake()
        self.abort()

    def _end_handshake(self) -> None:
        self._timer.cancel()
        self._manager.handshakes.pop(self, None)

    def data_received(self, data: bytes) -> None:
        if self._read_ended:  # RFC 8446, 6.1: what follows close_notify is ignored
            return
        self._incoming.write(data)
        if self._hello is None or self._read_hello(self._hello + data):
            self._process_input()

    def _read_hello(self, data: bytes) -> bool:
        """Picks the certificate by the SNI, and returns whether the handshake can begin. We parse the hello
        ourselves, because `sni_callback` would print tracebacks for non-ASCII names."""
        name = server_name(data)
        if name is Hello.PENDING:
            self._hello = data
            return False
        sni = name if isinstance(name, str) else ""
        sessions = self._contexts.pick_by_sni(sni, self._manager.engine.wall())
        if sessions is None:
            self.fail("no_certificate")
            return False
        self._hello = None
        self._tls = sessions.accept(self._incoming, self._outgoing, self._manager.outbox.clock())
        return True

    def _process_input(self) -> None:
        is_new = self._inner is None
        try:
            if is_new:
                self._tls.do_handshake()
            plain = self._decrypt()
        except ssl.SSLWantReadError:
            self._flush()
            return
        except ssl.SSLError as error:
            self._flush()  # sends the alert
            is_untrusted = error.reason in ("CERTIFICATE_VERIFY_FAILED", "PEER_DID_NOT_RETURN_A_CERTIFICATE")
            self.fail("untrusted" if is_untrusted else "handshake" if is_new else "malformed")
            return
        if not (is_new and plain and self._tls.version() == "TLSv1.3"):  # a ticket can wait for the response
            self._flush()
        if self._inner is None:
            if self._contexts.clients.roots_pem and not self._read_client_cert():
                self.fail("untrusted")
                return
            self._end_handshake()
            self._inner = self._manager.protocol_for(self._tls.selected_alpn_protocol())
            self._inner.connection_made(self)
        if plain and not self.is_closing():
            self._inner.data_received(plain)
        if self._read_ended:
            self._forward_eof()

    def _read_client_cert(self) -> bool:
        """Stores the client's certificate, if any, in `client`. Returns whether the connection may go on.

        Refuses an unreadable certificate, and a resumed session, which has skipped the certificate check.
        """
        if self._tls.session_reused:
            return False
        try:
            self.client = client_certificate(self._tls)
        except UNREADABLE:
            return False
        if self.client is not None:
            self._manager.count_feature_use("client_certificate")
        return True

    def _decrypt(self) -> bytes:
        """Decrypts all complete records, so that none is stuck here while reading is paused."""
        parts = []
        try:
            while self._incoming.pending and not self._read_ended:
                parts.append(self._tls.read(RECORD_BYTES))
                self._read_ended = not parts[-1]
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self._read_ended = True
        return b"".join(parts)

    def eof_received(self) -> bool:
        """Treats EOF as a normal end, because many clients send no close_notify."""
        if not self._read_ended:
            self._read_ended = True
            self._forward_eof()
        return True

    def _forward_eof(self) -> None:
        if self._inner is None:
            self.abort()
        elif self.is_closing() or not self._inner.eof_received():
            self.close()

    def connection_lost(self, error: Exception | None) -> None:
        self._end_handshake()
        inner, self._inner = self._inner, None
        if inner is not None:
            inner.connection_lost(error)

    def pause_writing(self) -> None:
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        if self._inner is not None:
            self._inner.resume_writing()

    # --- as the inner protocol's transport -----------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._write_ended or self.is_closing():
            return
        try:
            self._tls.write(data)
        except ssl.SSLError:
            self.abort()
        self._flush()

    def _flush(self) -> None:
        if (data := self._outgoing.read()) and not self._write_ended and not self.is_closing():
            self._socket.write(data)

    def _send_close_notify(self) -> None:
        with suppress(ssl.SSLError):  # `unwrap` raises, as the client's close_notify has not come
            self._tls.unwrap()
        self._flush()
        self._write_ended = True

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._send_close_notify()
        if not self.is_closing():
            self._socket.write_eof()

    def close(self) -> None:
        self._send_close_notify()
        self._socket.close()

    def abort(self) -> None:
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def pause_reading(self) -> None:
        small_reads.pause_reading(self._socket)

    def resume_reading(self) -> None:
        self._socket.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._tls if name == "ssl_object" else self._socket.get_extra_info(name, default)
