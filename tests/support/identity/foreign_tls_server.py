"""A TLS server of another cluster."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.bundle import chain_to_pem, der_to_pem
from ca.provider import private_pem
from ca.server_identity import issue_server, new_server_root
from weft.identity.tls import https_server_context


class Stranger:
    """Listens with a certificate of its own root, and keeps what it is told. `sent` is in its chain."""

    def __init__(self, sent: x509.Certificate | None = None) -> None:
        key, root_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
        now = datetime.now(UTC)
        self.root = new_server_root("dc1", root_key, 1, now)
        leaf = issue_server(self.root, root_key, key.public_key(), ["server.dc1.weft"], 2, now)
        chain = chain_to_pem([leaf.leaf_der]) + (sent or self.root).public_bytes(Encoding.PEM)
        self.tls: ssl.SSLContext = https_server_context(chain, private_pem(key))
        self.heard = b""
        self.address = ""

    @property
    def root_pem(self) -> str:
        return der_to_pem(self.root.public_bytes(Encoding.DER))

    async def listen(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(4096):
            self.heard += data
        writer.close()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Stranger]:
        server = await asyncio.start_server(self.listen, "127.0.0.1", 0, ssl=self.tls)
        async with server:
            self.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            yield self
