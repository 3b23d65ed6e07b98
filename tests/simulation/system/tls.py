"""Real TLS and real certificates, but with the machine's clock, and with keys that follow from the seed."""

import asyncio.sslproto
import ssl
import time
from collections.abc import Callable
from functools import partialmethod
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from .kernel import KERNEL
from .sockets import Socket

_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME; OpenSSL would read the real clock
_NOT_YET_VALID, _EXPIRED = (9, "certificate is not yet valid"), (10, "certificate has expired")
READ_BYTES = 32 * 1024  # asyncio's 256 KiB cost a call to the real kernel for each read


class Session(ssl.SSLObject):
    def do_handshake(self) -> None:
        super().do_handshake()
        if self.context.verify_mode == ssl.CERT_NONE:
            return
        for certificate in self._sslobj.get_verified_chain() or ():
            dates = certificate.get_info()
            if time.time() < ssl.cert_time_to_seconds(dates["notBefore"]):
                raise _refusal(*_NOT_YET_VALID)
            if time.time() > ssl.cert_time_to_seconds(dates["notAfter"]):
                raise _refusal(*_EXPIRED)


def _refusal(code: int, message: str) -> ssl.SSLCertVerificationError:
    text = f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {message}"
    refusal = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, text)
    vars(refusal).update(verify_code=code, verify_message=message, reason="CERTIFICATE_VERIFY_FAILED")
    return refusal


class TlsSocket(Socket):
    """As the blocking `ssl.SSLSocket`, which needs a real descriptor."""

    def __init__(self, context: ssl.SSLContext, sock: Socket, server_hostname: str | None = None) -> None:
        timeout_s = sock.gettimeout()
        super().__init__(fileno=sock.detach())
        self.settimeout(timeout_s)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)
        try:
            self._exchange(self._session.do_handshake)
        except OSError:
            self.close()
            raise

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    def send(self, data: Any, _flags: int = 0) -> int:
        return self._exchange(lambda: self._session.write(data))

    def recv(self, size: int, _flags: int = 0) -> bytes:
        try:
            return self._exchange(lambda: self._session.read(size))
        except ssl.SSLEOFError, ssl.SSLZeroReturnError:
            return b""

    def _exchange(self, step: Callable[[], Any]) -> Any:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                if self._outgoing.pending:
                    super().send(self._outgoing.read())
            if data := super().recv(READ_BYTES):
                self._incoming.write(data)
            else:
                self._incoming.write_eof()


def _without_real_clock(wrap_bio: Callable[..., ssl.SSLObject]) -> Callable[..., ssl.SSLObject]:
    def wrap(context: ssl.SSLContext, *arguments: Any, **options: Any) -> ssl.SSLObject:
        context.verify_flags = int(context.verify_flags) | _NO_CHECK_TIME
        return wrap_bio(context, *arguments, **options)

    return wrap


def install() -> None:
    ssl.SSLContext.sslobject_class = Session
    ssl.SSLContext.wrap_bio = _without_real_clock(ssl.SSLContext.wrap_bio)
    ssl.SSLContext.wrap_socket = lambda context, sock, **options: TlsSocket(context, sock, **options)
    asyncio.sslproto.SSLProtocol.max_size = READ_BYTES
    ec.generate_private_key = lambda curve: ec.derive_private_key(1 + KERNEL.draw.getrandbits(250), curve)
    for builder in (x509.CertificateBuilder, x509.CertificateSigningRequestBuilder):
        builder.sign = partialmethod(builder.sign, ecdsa_deterministic=True)
