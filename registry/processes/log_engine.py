"""Opens the log with the configured engine: Raft or etcd."""

from typing import TYPE_CHECKING

from weft.kernel.addresses import join_host_port
from weft.kernel.errors import ConfigError

from ..host import LOOPBACK
from ..replica.options import Options
from ..replica.replica import Replica
from .settings import ServerSettings

if TYPE_CHECKING:
    from ..replica.etcd.engine import EtcdLog

type ServerLog = Replica | EtcdLog

SERVER_PORT = 8300  # with etcd, this port only appears in the server's address; nothing listens on it


async def open_log(settings: ServerSettings) -> ServerLog:
    """Opens the replicated log that the settings select: etcd, a Raft cluster, or a single Raft server.

    Raises DataDirProblem, ConfigError, PortTaken.
    """
    cluster = settings.cluster
    if settings.consensus:
        return await _open_etcd_log(settings)
    if cluster is None:
        return await (Replica.open(settings.data_dir) if settings.data_dir else Replica.in_memory())
    advertise = join_host_port(cluster.advertise, cluster.server_port) if cluster.server_port else ""
    options = Options(
        data_dir=settings.data_dir,
        listen=join_host_port(cluster.bind, cluster.server_port),
        tls=cluster.files.current,
        datacenter=settings.datacenter,
        advertise=advertise,
    )
    return await Replica.start(options)


async def _open_etcd_log(settings: ServerSettings) -> EtcdLog:
    from ..replica.etcd.engine import open_etcd  # at the start, and only in a server that uses etcd

    cluster = settings.cluster
    if settings.data_dir is None:
        raise ConfigError("--consensus: requires --data-dir, which stores the keys for the data in etcd")
    if cluster and (cluster.bootstrap_expect or cluster.retry_join):
        raise ConfigError("--consensus: omit --bootstrap-expect and --retry-join; etcd needs neither")
    host, port = (cluster.advertise, cluster.server_port) if cluster else (LOOPBACK, SERVER_PORT)
    return await open_etcd(settings.consensus, address=join_host_port(host, port), data_dir=settings.data_dir)
