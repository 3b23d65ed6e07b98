"""Translates App Mesh virtual nodes. Each listener of a node becomes a Weft service."""

from typing import NamedTuple

from weft.answers import Json
from weft.kernel.durations import format_duration

from .. import traffic
from ..plan import Level, Plan, compact
from ..source import Field

REQUEST_TIMEOUT_MS = 15_000  # App Mesh's default, at the route and at the listener
PROTOCOLS = ("tcp", "http", "http2", "grpc")
_OWN_CERTIFICATES = "Sidecars always use mutual TLS, with certificates from Weft's CA."


class Listener(NamedTuple):
    service: str
    port: int
    protocol: str
    spec: Field
    is_default: bool = True

    @property
    def name(self) -> str:
        return f"port-{self.port}"

    @property
    def selector(self) -> str:
        """The name by which upstreams and routes select the port."""
        return "" if self.is_default else self.name

    @property
    def target(self) -> Json:
        return {"Service": self.service} | ({} if self.is_default else {"Port": self.name})


def parse_listeners(name: str, resource: Field) -> list[Listener]:
    """Returns the listeners as ports of the service `name`. The first is its default port."""
    result: list[Listener] = []
    for listener in resource["spec"]["listeners"]:
        port = listener["portMapping"]["port"]
        protocol = listener["portMapping"]["protocol"].choice(*PROTOCOLS)
        result.append(
            Listener(name, port.integer() or port.fail("is missing"), protocol, listener, not result)
        )
    return result


def duration_ms(duration: Field, default: int = 0) -> int:
    if not duration:
        return default
    return duration["value"].integer() * (1000 if duration["unit"].choice("s", "ms") == "s" else 1)


def duration(field: Field, default_ms: int = 0) -> str:
    ms = duration_ms(field, default_ms)
    return format_duration(ms / 1000) if ms else ""


def add_service_defaults(plan: Plan, listener: Listener) -> None:
    entry = plan.entry("service-defaults", listener.service, listener.spec)
    defaults = traffic.port_defaults(plan, listener.service, listener.selector, listener.spec)
    defaults["Protocol"] = listener.protocol
    timeout = listener.spec["timeout"][listener.protocol]
    tls = listener.spec["tls"]
    if listener.protocol == "tcp":
        _set_for_all_ports(plan, entry, "TCPIdleTimeout", duration(timeout["idle"]), listener)
    else:
        timeout_ms = duration_ms(timeout["perRequest"], REQUEST_TIMEOUT_MS)
        _set_for_all_ports(plan, entry, "LocalRequestTimeoutMs", timeout_ms, listener)
        plan.drop(timeout["idle"], "An HTTP listener has no idle timeout. Routes have IdleTimeout.")
    plan.note_harmless(tls["certificate"], _OWN_CERTIFICATES)
    text = (
        "Intentions replace the check of client certificates, and allow each node with this backend. "
        "Review them, and bind the application to loopback."
    )
    plan.drop(tls["validation"], text, Level.WIDER)
    if tls["mode"].choice("STRICT", "PERMISSIVE", "DISABLED") != "STRICT":
        plan.note(Level.CHANGED, tls["mode"], "The sidecar refuses plaintext. Use an ingress gateway for it.")


def _set_for_all_ports(plan: Plan, entry: Json, key: str, value: object, listener: Listener) -> None:
    if entry.setdefault(key, value) != value:
        plan.note(Level.DROPPED, listener.spec, f"All ports share {key}. An earlier listener's value wins.")


def translate_health_check(listener: Listener) -> Json:
    health = listener.spec["healthCheck"]
    if not health:
        return {}
    address = f"127.0.0.1:{health['port'].integer(listener.port)}"
    path = "/" + health["path"].text().removeprefix("/")
    protocol = health["protocol"].choice(*PROTOCOLS)
    probes: dict[str, Json] = {
        "tcp": {"TCP": address},
        "http": {"HTTP": f"http://{address}{path}"},
        "http2": {"H2PING": address, "H2PingUseTLS": False},
        "grpc": {"GRPC": address},
    }
    limits: Json = compact(
        {
            "Interval": format_duration(health["intervalMillis"].integer(10_000) / 1000),
            "Timeout": (ms := health["timeoutMillis"].integer()) and format_duration(ms / 1000),
            "SuccessBeforePassing": health["healthyThreshold"].integer(),
            "FailuresBeforeCritical": health["unhealthyThreshold"].integer(),
        }
    )
    return probes[protocol] | limits


def upstream_settings(plan: Plan, listener: Listener) -> Json:
    outliers = listener.spec["outlierDetection"]
    pool = listener.spec["connectionPool"][listener.protocol]
    settings: Json = compact(
        {
            "PassiveHealthCheck": {
                "Consecutive5xx": outliers["maxServerErrors"].integer(),
                "Interval": duration(outliers["interval"]),
                "BaseEjectionTime": duration(outliers["baseEjectionDuration"]),
            },
            "Limits": traffic.translate_limits(
                plan,
                listener.protocol,
                pool["maxConnections"],
                pool["maxPendingRequests"],
                pool["maxRequests"],
            ),
        }
    )
    if listener.protocol == "tcp":
        traffic.limit_tcp(plan, listener.service, pool["maxConnections"])
    elif "Limits" in settings:
        text = "App Mesh limits each instance of the node. Weft limits each caller, over all instances."
        plan.note(Level.CHANGED, pool, text)
    if share := outliers["maxEjectionPercent"]:  # 0 becomes 1, because Weft reads 0 as its default
        settings.setdefault("PassiveHealthCheck", {})["MaxEjectionPercent"] = share.integer() or 1
    return settings


def translate_discovery(plan: Plan, node: Field) -> dict[str, str]:
    """Reads a virtual node's serviceDiscovery. Returns its Cloud Map attributes as instance metadata."""
    spec = node["spec"]["serviceDiscovery"]
    cloud_map = spec["awsCloudMap"]
    cloud_map.skip("namespaceName", "serviceName")
    spec["dns"].skip("hostname", "responseType")
    for discovery in (cloud_map, spec["dns"]):
        drop_ip_preference(plan, discovery)
    if spec:
        text = "Register each instance. An outside host needs an egress gateway, with CAFile for TLS."
        plan.note(Level.TODO, spec, text)
    labels = {attribute["key"].required(): attribute["value"].text() for attribute in cloud_map["attributes"]}
    return traffic.labels_to_meta(labels)


def drop_ip_preference(plan: Plan, discovery: Field) -> None:
    plan.drop(discovery["ipPreference"], "Callers dial the one address that an instance registers.")


def translate_proxy_settings(plan: Plan, spec: Field) -> None:
    for backend in (spec["backendDefaults"], *(backend["virtualService"] for backend in spec["backends"])):
        plan.note_harmless(backend["clientPolicy"]["tls"], _OWN_CERTIFICATES)
    log = spec["logging"]["accessLog"]["file"]
    if path := log["path"].text():
        wanted = {"Enabled": True} | ({} if path == "/dev/stdout" else {"Type": "file", "Path": path})
        chosen = plan.entry("proxy-defaults", "global", log).setdefault("AccessLogs", wanted)
        text = f"All sidecars write an access log, to {chosen.get('Path', 'stdout')}."
        plan.note_harmless(log["path"], text)
    plan.drop(log["format"], "The access log has one format, in JSON.")
