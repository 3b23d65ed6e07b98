"""The xDS port: plaintext gRPC on loopback. The service behind it is loaded for the first client."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc
import structlog

from weft.kernel.addresses import join_host_port
from weft.kernel.errors import ConfigError, PortTaken
from weft.kernel.files import read_bounded
from weft.kernel.saver import saver_of

from ..api.http.handling import Dependencies
from ..host import LOOPBACK, is_port_free
from ..xds.contract import (
    ADS,
    DEFAULT_PORT,
    DELTA,
    LOAD_STATS,
    LRS,
    SERVER_OPTIONS,
    STATE_OF_THE_WORLD,
    STREAMS_MAX,
)

if TYPE_CHECKING:
    from .service import Context, Service

log = structlog.get_logger(__name__)

OFF = -1
PORT_FILE = "xds-port"


def _stream_handlers(
    service: str, methods: Mapping[str, Callable[..., Any]]
) -> grpc.GenericRpcHandler[Any, Any]:
    handlers = {name: grpc.stream_stream_rpc_method_handler(method) for name, method in methods.items()}
    return grpc.method_handlers_generic_handler(service, handlers)


class XdsListener:
    """The gRPC server on the xDS port. It fetches each proxy's configuration from the addresses that
    `servers` returns or, if there are none, from the addresses in that proxy's credential."""

    def __init__(self, data_dir: Path | None, servers: Callable[[], Sequence[str]]) -> None:
        self.port = OFF
        self.clients = 0  # the open discovery streams
        self._data_dir = data_dir
        self._servers = servers
        self._parts: Dependencies
        self._server: grpc.aio.Server | None = None
        self._service: Service | None = None

    @property
    def address(self) -> str:
        return "" if self.port == OFF else join_host_port(LOOPBACK, self.port)

    async def start(self, parts: Dependencies, port: int | None) -> None:
        """Listens on `port`, or picks a port if it is None. Raises PortTaken if `port` is in use."""
        if port == OFF:
            return
        self._parts = parts
        server = grpc.aio.server(options=SERVER_OPTIONS, maximum_concurrent_rpcs=STREAMS_MAX)
        discovery = {
            method: partial(self._discover, is_delta=method == DELTA)
            for method in (STATE_OF_THE_WORLD, DELTA)
        }
        handlers = _stream_handlers(ADS, discovery), _stream_handlers(LRS, {LOAD_STATS: self._load_stats})
        server.add_generic_rpc_handlers(handlers)
        self._server = server
        self.port = self._pick_port(server) if port is None else _bind(server, port)
        await server.start()

    async def close(self) -> None:
        if self._server:
            await self._server.stop(None)
        if self._service:
            await self._service.close()

    def _pick_port(self, server: grpc.aio.Server) -> int:
        """Binds the usual port, or else a free one. A new port is saved for the next start, because running
        Envoys have it in their bootstrap."""
        wanted = self._saved_port()
        with suppress(PortTaken):
            return _bind(server, wanted)
        port = _bind(server, 0)
        log.info("preferred xDS port is in use; using another", preferred=wanted, port=port)
        if self._data_dir:
            saver_of(self._data_dir).save(self._data_dir / PORT_FILE, b"%d\n" % port)
        return port

    def _saved_port(self) -> int:
        with suppress(ConfigError, ValueError):
            if self._data_dir and 0 < (port := int(read_bounded(self._data_dir / PORT_FILE, ""))) < 65536:
                return port
        return DEFAULT_PORT

    def _load_service(self) -> Service:
        if self._service is None:
            from .service import Service

            self._service = Service(self._parts, self._data_dir, self._servers)
        return self._service

    async def _discover(self, _requests: object, context: Context, *, is_delta: bool) -> None:
        self.clients += 1
        try:
            await self._load_service().discover(context, is_delta=is_delta)
        finally:
            self.clients -= 1

    async def _load_stats(self, _requests: object, context: Context) -> None:
        await self._load_service().load_stats(context)


def _bind(server: grpc.aio.Server, port: int) -> int:
    with suppress(RuntimeError):
        if is_port_free(port):  # test first, because a failed bind makes gRPC write to stderr
            return server.add_insecure_port(join_host_port(LOOPBACK, port))
    raise PortTaken(f"xDS cannot listen on {LOOPBACK}:{port}: choose another port with --xds-port").at_port(
        port
    )
