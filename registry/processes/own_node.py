"""A server's own node: its name, its cluster, and its row in the catalog."""

import os
import uuid

from weft.kernel.errors import ConfigError
from weft.pb.catalog.v1.command_pb2 import Command

from ..catalog import rules
from ..catalog.servers import ID_META, SERVER_SERVICE, is_server_node
from ..catalog.state import Cluster, State
from ..catalog.tables.cluster import init_cluster
from ..catalog.tables.members import MEMBERS
from ..catalog.tables.nodes import NODES, Node
from ..cluster.renaming import server_node_names
from ..host import LOOPBACK, machine_name
from ..replica.replica import Replica
from ..replica.writer import Writer
from .log_engine import ServerLog
from .settings import ServerSettings


def check_datacenter(settings: ServerSettings, state: State) -> None:
    """Raises ConfigError when the catalog is another datacenter's."""
    if state.cluster and state.cluster.datacenter != settings.datacenter:
        raise ConfigError(
            f"--datacenter {settings.datacenter}: the data directory belongs to {state.cluster.datacenter}; "
            "use that name, or another directory"
        )


def node_name(settings: ServerSettings, replica: ServerLog) -> str:
    """Returns this server's node name. Prefers the stored name to the host name, because a recreated
    container gets a new host name.

    Raises ConfigError if `--node-name` differs from the stored name. Only a cluster member may be renamed.
    """
    stored = _registered_name(replica)
    if settings.cluster:
        return settings.node_name or stored or machine_name()
    if stored and settings.node_name not in ("", stored):
        raise ConfigError(
            f"--node-name {settings.node_name}: the data directory belongs to node {stored}; "
            "use that name, or another directory"
        )
    return stored or settings.node_name or machine_name()


def check_no_agent(name: str, settings: ServerSettings, state: State) -> None:
    """Raises ConfigError if this server would take over the node of an agent on another machine."""
    node = state[NODES].get((name,))
    if node is None or (name,) not in state[MEMBERS] or is_server_node(state, name):
        return
    if settings.cluster and node.address != settings.cluster.advertise:
        raise ConfigError(
            f"the agent at {node.address} has the node name {name} already: use another --node-name, or "
            f"remove that agent first with weft operator remove-agent {name}"
        )


def _registered_name(replica: ServerLog) -> str:
    """Returns the node name under which this server registered itself, or "".

    Searches the log before the catalog, because log entries may stay unapplied until there is a leader.
    """
    server_id = replica.server_id
    if isinstance(replica, Replica):
        for written in replica.newest_commands():
            # A byte search skips unrelated commands a thousand times faster than decoding them.
            if server_id.encode() in written:
                body = Command.FromString(written).register
                is_entry = any(
                    service.id == SERVER_SERVICE and service.meta.get(ID_META) == server_id
                    for service in body.services
                )
                # Check the node id too: in 0.1.0, users could copy a server's registration to any node.
                if is_entry and body.node.id == server_id:
                    return body.node.name
    return next(iter(server_node_names(replica.view(), server_id)), "")


def build_node(name: str, settings: ServerSettings, replica: ServerLog) -> Node:
    """Builds this machine's node. In a cluster, its id is the server id, so a new disk gives a new id."""
    rules.check_name("Node", name)
    stored = replica.view()[NODES].get((name,))
    node_id = settings.node_id or (stored.id if stored else replica.server_id)
    cluster = settings.cluster
    host = cluster.advertise if cluster else LOOPBACK
    names = ("lan", "wan") if ":" in host or cluster else ("lan", "lan_ipv4", "wan", "wan_ipv4")
    tagged = dict.fromkeys(names, host)
    return Node(
        name, host, settings.datacenter, replica.server_id if cluster else node_id, tagged, settings.node_meta
    )


async def ensure_cluster(writer: Writer, settings: ServerSettings) -> None:
    """Gives the cluster its permanent id and trust domain at the first start."""
    if writer.view().cluster is None:
        cluster_id = settings.cluster_id or str(uuid.UUID(bytes=os.urandom(16), version=4))
        # The trust domain is "<cluster id>.consul", as in Consul.
        cluster = Cluster(cluster_id, settings.datacenter, f"{cluster_id}.consul")
        await writer.propose(lambda stamp: init_cluster(stamp, cluster))
