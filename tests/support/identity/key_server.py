"""An HTTPS server of key sets on loopback, with a certificate of its own."""

import asyncio
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.protocols.listener import ACCEPT_TURNS, close_listener

OUTSIDE_NAME = "idp.example.test"  # also in the certificate, since no client asks a proxy for localhost


def answer(body: bytes, status: str = "200 OK", *more: str) -> bytes:
    lines = (f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *more)
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def chunked(body: bytes) -> bytes:
    return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)


class KeyServer:
    """`says` is what each request gets, octet for octet; None: nothing, and the connection stays open."""

    def __init__(self, folder: Path) -> None:
        self._pem = folder / "key-server.pem"
        self.says: bytes | None = None
        self.closes = False  # whether it closes the connection after its answer
        self.asked: list[bytes] = []  # heads of requests
        self._writers: list[asyncio.StreamWriter] = []

    @property
    def trust(self) -> str:
        """For SSL_CERT_FILE."""
        return str(self._pem)

    async def start(self, port: int = 0, *, plaintext: bool = False) -> KeyServer:
        if not self._pem.exists():
            self._pem.write_bytes(_certificate())
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self._pem)
        context = None if plaintext else tls
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", port, ssl=context)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    @property
    def uri(self) -> str:
        return f"https://localhost:{self.port}/keys?v=1"

    async def stop(self) -> None:
        """Aborts, because an orderly close of TLS waits for the client, and would outlive the test."""
        close_listener(self._server)
        self.hang_up()
        for _ in range(ACCEPT_TURNS):
            await asyncio.sleep(0)

    def hang_up(self) -> None:
        while self._writers:
            self._writers.pop().transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        try:
            self.asked.append(await reader.readuntil(b"\r\n\r\n"))
            if self.says is not None:
                writer.write(self.says)
            if not self.closes:
                await reader.read()
        except ConnectionError, asyncio.IncompleteReadError, ssl.SSLError:
            pass
        finally:
            self._writers = [it for it in self._writers if it is not writer]
            writer.close()


def _certificate() -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "key server")])
    now = datetime.now(UTC)
    names = x509.SubjectAlternativeName([x509.DNSName("localhost"), x509.DNSName(OUTSIDE_NAME)])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=1))
        .add_extension(names, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM) + secret
