"""`DebugConfig` of `/v1/agent/self`: the settings that Consul's clients read, by Consul's names."""

from weft.answers.agent import DebugConfig
from weft.kernel.addresses import port_of

from ... import CONSUL_VERSION
from ..http.handling import Dependencies

OFF = -1  # Consul reports this port for a disabled listener


def debug_config(parts: Dependencies) -> DebugConfig:
    """Builds `DebugConfig`. `GRPCPort` is the xDS port, because Nomad points Envoy at `GRPCPort`."""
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
