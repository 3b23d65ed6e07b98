"""How an egress gateway connects to a service outside the mesh."""

import ssl
from pathlib import Path

import structlog

from weft.identity.tls import load_ca_file
from weft.kernel import trust
from weft.kernel.blocking import on_disk, on_disk_or
from weft.kernel.errors import ConfigError

from ..config.gateways import OutsideTls
from ..config.snapshot import Address
from ..proxy.dial import PlainDialer, dial_tls
from ..proxy.mesh_tls import ClientTls
from ..proxy.upstream import Upstream

log = structlog.get_logger(__name__)


class ExternalTls(ClientTls):
    """A server outside the mesh may speak TLS 1.2, and renegotiate to ask for a client's certificate."""

    _waiting = b""  # plaintext that waits for the end of a renegotiation

    def write(self, data: bytes) -> None:
        if self.write_ended:
            return
        self._waiting += data
        try:
            self.session.write(self._waiting)
            self._waiting = b""
        except ssl.SSLWantReadError:
            self.pause_writing()
        except ssl.SSLError:
            self.abort()
        finally:
            self._empty_buffers()
        self.flush()

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if self._waiting:
            self.write(b"")
            if not self._waiting:
                self.resume_writing()

    def can_write_eof(self) -> bool:
        """Returns False, because a server of TLS 1.2 drops its unsent answer at a close_notify."""
        return False


class TlsDialer(PlainDialer):
    """Dials with TLS, and verifies the server's chain and name. Reloads changed TLS files before a dial."""

    def __init__(self, service: str, tls: OutsideTls, alpn: str) -> None:
        self._service = service
        self._tls = tls
        self._alpn = alpn
        self._loaded: tuple[object, ssl.SSLContext] | None = None
        self._logged = ""

    async def dial(self, address: Address, upstream: Upstream) -> None:
        try:
            context = await self._current_context()
        except (OSError, ConfigError) as error:
            self._log_once("failed to load CAFile, CertFile or KeyFile", error)
            raise OSError("the egress gateway failed to load its TLS files; see its log") from error
        try:
            await dial_tls(address, ExternalTls(context, self._tls.server_name or address.host, upstream))
        except (ssl.SSLError, UnicodeError) as error:
            self._log_once("TLS to the service failed; check CAFile and SNI", error)
            raise ssl.SSLError(0, str(error)) from error

    async def _current_context(self) -> ssl.SSLContext:
        """Returns the TLS context for the configured files, or the last one loaded if their disk is slow."""
        directory = Path(self._tls.ca_file).parent
        if self._loaded is None:
            return await on_disk(directory, self._load_context)
        return await on_disk_or(self._loaded[1], directory, self._load_context)

    def _load_context(self) -> ssl.SSLContext:
        tls = self._tls
        files = (Path(path).stat() for path in (tls.ca_file, tls.cert_file, tls.key_file) if path)
        stamp = [(status.st_ino, status.st_ctime_ns, status.st_size) for status in files]
        if self._loaded is None or self._loaded[0] != stamp:
            context = trust.client_context()
            context.minimum_version = ssl.TLSVersion.TLSv1_2  # outside servers may lack TLS 1.3
            context.hostname_checks_common_name = False
            load_ca_file(context, Path(tls.ca_file), "CAFile")
            if tls.cert_file:
                # The empty password keeps OpenSSL from prompting for one.
                context.load_cert_chain(tls.cert_file, tls.key_file, password=b"")
            if self._alpn:
                context.set_alpn_protocols([self._alpn])
            self._loaded = stamp, context
        return self._loaded[1]

    def _log_once(self, what: str, error: Exception) -> None:
        if str(error) != self._logged:
            self._logged = str(error)
            log.error(what, service=self._service, error=str(error))
