"""`/v1/agent/condition`: the facts that `weft doctor` compares between servers. Agents forward this route."""

from pathlib import Path

from weft.answers import operator as answers
from weft.host.disk import Space, disk_space
from weft.kernel.blocking import on_disk_or
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.tables.acl_tokens import TOKENS
from ...catalog.tables.cluster_secrets import SECRETS
from ...cluster.servers import HTTPS_META, registered_servers
from ...replica.replica import Replica
from ..http.declare import Routes
from ..http.handling import Call
from ..http.permission import OPERATOR_READ
from ..http.respond import Reply
from ..http.route import diagnostic
from .troubles import render_connected, render_own

ROUTES = Routes("operator")


def _inspect(data_dir: Path) -> tuple[Space | None, bool]:
    return disk_space(data_dir), (data_dir / "keys/servers.join").exists()


@ROUTES.add("GET /v1/agent/condition", OPERATOR_READ, answers.Condition, diagnostic)
async def get_server_status(call: Call) -> Reply:
    """Read a server's condition.

    It needs no leader. An agent forwards it.
    """
    log = call.parts.log
    server = call.parts.server
    folder = server.data_dir
    unknown = (None, False)
    space, has_keys = await on_disk_or(unknown, folder, _inspect, folder) if folder else unknown
    state = log.view()
    status = log.status()
    members = {member.id for member in server.members.members()} if server.members else None
    named = state.cluster.id if state.cluster else ""
    management = server.authenticator.management if server.authenticator else None
    token = state[TOKENS].get((management.accessor_id,)) if management else None
    servers: list[answers.KnownServer] = [
        {"Node": registered.node.name, "Address": registered.address(HTTPS_META), "Alive": registered.alive}
        for registered in registered_servers(state)
        if registered.address(HTTPS_META) and (members is None or registered.server_id in members)
    ]
    shown: answers.Condition = {
        "ClusterID": log.cluster_id if isinstance(log, Replica) else named,
        "Datacenter": call.parts.datacenter,
        "Engine": "etcd" if members is None else "raft",
        "HasOwnKeys": has_keys,
        "Term": status.term,
        "LastIndex": status.last_index,
        "LogTime": rfc3339_ms(state.time_ms),
        "SecretsIndex": state[SECRETS].modify_index,
        "ManagementTokenIndex": token.indexes.create if token else 0,
        "Disk": {"Path": str(server.data_dir), "Free": space.free, "Total": space.total} if space else None,
        "Load": {
            "Proxies": len(server.pusher.streams),
            "ProxiesMax": call.parts.limits.settings.proxies,
            "ConvergenceSeconds": round(server.pusher.delay_s(), 3),
            "LoopLagSeconds": round(server.lag.peak.value(), 3),
        },
        "Troubles": [*render_own(call.parts), *render_connected(call)],
        "Servers": servers,
        "ServerCAPEM": server.tls.root_pem,
    }
    return call.json(shown)
