"""`/v1/agent/{self,version,host,reload}`: this process and its machine."""

import os
import platform
import shutil
import socket
import time
from pathlib import Path

from weft import __version__
from weft.answers import agent as answers
from weft.answers.agent import DebugConfig
from weft.kernel.addresses import port_of
from weft.kernel.blocking import on_disk
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.data_planes import ENVOY_VERSIONS

from ... import CONSUL_VERSION
from ..catalog.coordinate import render_coord
from ..http.declare import Routes
from ..http.handling import Call, Dependencies
from ..http.operation import WARNS
from ..http.permission import AGENT_READ, AGENT_WRITE, OPERATOR_READ
from ..http.respond import Reply
from ..http.route import diagnostic, process_local
from ..operator.servers import own_member

ROUTES = Routes("agent")

OFF = -1  # Consul reports this port for a disabled listener


@ROUTES.add("GET /v1/agent/self", AGENT_READ, answers.AgentSelf, diagnostic)
async def get_self(call: Call) -> Reply:
    """Read this process's configuration."""
    agent = call.parts.agent
    parts = call.parts
    node = agent.node
    config: answers.AgentConfig = {
        "Datacenter": node.datacenter,
        "PrimaryDatacenter": node.datacenter,
        "NodeName": node.name,
        "NodeID": node.id,
        "Revision": "",
        "Server": parts.is_server,
        "Version": CONSUL_VERSION,
        "WeftVersion": __version__,
        "BuildDate": rfc3339_ms(0),
    }
    status = parts.log.status()
    stats = {
        "consul": {"leader": str(status.is_leader).lower(), "leader_addr": status.leader},
        "raft": {"applied_index": str(status.applied_index), "last_log_index": str(status.last_index)},
    }
    shown: answers.AgentSelf = {
        "Config": config,
        "DebugConfig": debug_config(parts),
        "Coord": render_coord(parts.log.view(), node.name),
        "Member": own_member(call),
        "Stats": stats,
        "Meta": dict(node.meta),
        "xDS": _render_xds(parts.xds_port()),
    }
    return call.json(shown)


def _render_xds(port: int) -> answers.Xds:
    supported = {"envoy": list(ENVOY_VERSIONS)} if port > 0 else {}
    return {"Port": port, "Ports": {"Plaintext": port, "TLS": -1}, "SupportedProxies": supported}


@ROUTES.add("GET /v1/agent/version", AGENT_READ, answers.AgentVersion, diagnostic)
async def get_version(call: Call) -> Reply:
    """Read this process's version."""
    return call.json(answers.AgentVersion(SHA="", BuildDate=rfc3339_ms(0), HumanVersion=__version__, FIPS=""))


@ROUTES.add("GET /v1/agent/host", OPERATOR_READ, answers.Host, diagnostic)
async def get_host_info(call: Call) -> Reply:
    """Read this machine's resources."""
    page = os.sysconf("SC_PAGE_SIZE")
    now = call.parts.clock.wall()
    total = os.sysconf("SC_PHYS_PAGES") * page
    available = os.sysconf("SC_AVPHYS_PAGES") * page
    disk = await on_disk(Path("/"), shutil.disk_usage, "/")
    uptime = int(time.clock_gettime(time.CLOCK_BOOTTIME))
    shown: answers.Host = {
        "Memory": {
            "total": total,
            "available": available,
            "used": total - available,
            "usedPercent": 100 * (total - available) / total,
            "free": available,
        },
        "CPU": [{"cpu": number, "modelName": platform.machine()} for number in range(os.cpu_count() or 1)],
        "Host": {
            "hostname": socket.gethostname(),
            "uptime": uptime,
            "bootTime": int(now) - uptime,
            "os": platform.system().lower(),
            "kernelVersion": platform.release(),
            "kernelArch": platform.machine(),
        },
        "Disk": {"path": "/", "total": disk.total, "free": disk.free, "used": disk.used},
        "CollectionTime": int(now * 1e9),
        "Errors": None,
    }
    return call.json(shown)


@ROUTES.add("PUT /v1/agent/reload", AGENT_WRITE, None, WARNS, process_local)
async def reload(call: Call) -> Reply:
    """Reload the definition files.

    Valid files take effect even if another is invalid.
    """
    await call.parts.definitions.reload()
    call.parts.runner.sync()
    return Reply()


def debug_config(parts: Dependencies) -> DebugConfig:
    """Builds the settings that Consul's clients read in `/v1/agent/self`, by Consul's names.

    `GRPCPort` is the xDS port, because Nomad points Envoy at `GRPCPort`.
    """
    node = parts.agent.node
    xds_port = parts.xds_port()
    listeners = parts.listeners()
    http, https, dns = (listeners.get(name, "") for name in ("http", "https", "dns"))
    return {
        "AdvertiseAddrLAN": node.address,
        "ConnectEnabled": True,
        "DNSAddrs": _listener_urls(dns, "tcp", "udp"),
        "DNSPort": _parse_port(dns),
        "Datacenter": node.datacenter,
        "DefaultIntentionPolicy": "allow" if parts.default_allow else "deny",
        "DisableCoordinates": True,
        "DisableRemoteExec": True,
        "GRPCAddrs": [f"tcp://127.0.0.1:{xds_port}"] if xds_port > 0 else [],
        "GRPCPort": xds_port,
        "GRPCTLSAddrs": [],
        "GRPCTLSPort": OFF,
        "HTTPAddrs": _listener_urls(http, "tcp"),
        "HTTPPort": _parse_port(http),
        "HTTPSAddrs": _listener_urls(https, "tcp"),
        "HTTPSPort": _parse_port(https),
        "NodeID": node.id,
        "NodeName": node.name,
        "PrimaryDatacenter": node.datacenter,
        "ServerMode": parts.is_server,
        "Version": CONSUL_VERSION,
    }


def _listener_urls(address: str, *schemes: str) -> list[str]:
    return [f"{scheme}://{address}" for scheme in schemes if address]


def _parse_port(address: str) -> int:
    return port_of(address) if address else OFF
