"""TLS towards clients from outside: certificates by SNI, and a bound on handshakes under way."""

import asyncio
import ssl
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import structlog

from weft.identity.site_certificates import Candidate, CertificateSelector, parse_leaf
from weft.identity.tls import https_server_context
from weft.kernel.errors import ConfigError

from ..config.ingress import Certificate, PortTls
from ..proxy import small_reads
from ..proxy.client_hello import Hello, server_name
from ..proxy.cuts import report_cut
from ..proxy.downstream import PRESENT_S
from ..proxy.tls_layer import HANDSHAKE_S, INCOMING, OUTGOING, TlsLayer
from .client_certificates import UNREADABLE, ClientCertificate, ClientPolicy, client_certificate
from .ingress_sessions import Sessions

if TYPE_CHECKING:
    from .ingress_manager import IngressManager

HANDSHAKES_MAX = 1024  # concurrent handshakes per port, at about 50 kB each; the oldest is dropped first
_UNUSABLE = (ConfigError, ssl.SSLError, ValueError)

_PROBLEMS = {
    "handshake": f"the client's handshake failed, or took over {HANDSHAKE_S:g} s",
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
        self.only = self.offers.all[0].value if len(self.offers.all) == 1 else None  # every name gets it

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
    # All our suites are strong, and the client knows which is fastest for it. Most prefer AES-128, whose
    # handshake is cheaper than that of OpenSSL's first choice.
    context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    context.set_ciphers(tls.ciphers)
    context.set_alpn_protocols(alpn)
    return context


class TlsConnection(TlsLayer):
    """The TLS of one client."""

    client: ClientCertificate | None = None

    def __init__(self, contexts: Contexts, manager: IngressManager) -> None:
        super().__init__()
        self._manager = manager
        self._contexts = contexts
        self._hello: bytes | None = b""  # the buffered ClientHello; None once a certificate is picked
        self._greeted_at = 0.0  # when the ClientHello came

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        handshakes = self._manager.handshakes
        if len(handshakes) >= HANDSHAKES_MAX:
            next(iter(handshakes))._fail("too_many")
        handshakes.add(self)

    def prepare_session(self, data: bytes) -> bytes | None:
        """Picks the certificate by the SNI. We parse the hello ourselves, because `sni_callback` would print
        tracebacks for non-ASCII names."""
        if self._hello is None:
            return data
        hello = self._hello = self._hello + data
        sessions = self._contexts.only
        if sessions is None:
            name = server_name(hello)
            if name is Hello.PENDING:
                return None
            sni = name if isinstance(name, str) else ""
            sessions = self._contexts.pick_by_sni(sni, self._manager.engine.wall())
        if sessions is None:
            self._fail("no_certificate")
            return None
        self._hello = None
        self._greeted_at = self._manager.outbox.clock()
        self.session = sessions.accept(INCOMING, OUTGOING, self._greeted_at)
        return hello

    def on_handshake(self) -> asyncio.Protocol | None:
        if self._contexts.clients.roots_pem and not self._read_client_cert():
            self._fail("untrusted")
            return None
        self._manager.handshakes.pop(self, None)
        conn = self._manager.protocol_for(self.session.selected_alpn_protocol())
        # The client has answered our hello, so it was still there after we sent that.
        conn.present_until = max(conn.present_until, self._greeted_at + PRESENT_S)
        return conn

    def _read_client_cert(self) -> bool:
        """Stores the client's certificate, if any, in `client`. Returns whether the connection may go on.

        Refuses an unreadable certificate, and a resumed session, which has skipped the certificate check.
        """
        if self.session.session_reused:
            return False
        try:
            self.client = client_certificate(self.session)
        except UNREADABLE:
            return False
        if self.client is not None:
            self._manager.count_feature_use("client_certificate")
        return True

    def on_error(self, error: ssl.SSLError) -> None:
        self.flush()  # sends the alert
        is_untrusted = error.reason in ("CERTIFICATE_VERIFY_FAILED", "PEER_DID_NOT_RETURN_A_CERTIFICATE")
        self._fail("untrusted" if is_untrusted else "handshake" if self.inner is None else "malformed")

    def on_timeout(self) -> None:
        self._fail("handshake")

    def _fail(self, reason: str) -> None:
        self._manager.conn_stats.count_refusal(reason)
        report_cut(self._manager.telemetry, "tls_failed", problem=_PROBLEMS[reason])
        self._manager.handshakes.pop(self, None)
        self.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._manager.handshakes.pop(self, None)
        super().connection_lost(error)

    def pause_reading(self) -> None:
        small_reads.pause_reading(self.socket)
