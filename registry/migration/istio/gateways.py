"""A Gateway becomes an api-gateway. Each host gets a router, which keeps Istio's order of routes."""

from typing import NamedTuple

from ..plan import Json, Level
from ..source import Field
from .inventory import Inventory
from .outside import Outside
from .routes import NO_MATCH, Router, is_open, merge_routes, route_count

_PROTOCOLS = {"HTTP": "http", "HTTPS": "http", "HTTP2": "http2", "GRPC": "grpc", "TCP": "tcp", "TLS": "tcp"}


class Listener(NamedTuple):
    gateway: str
    name: str
    port: int
    is_tcp: bool
    namespace: str  # of the VirtualServices that may attach, or `*`
    host: str


def gateway(mesh: Inventory, resource: Field) -> list[Listener]:
    plan, name, found = mesh.plan, mesh.name(resource), []
    text = f"Run `weft gateway ingress --api --service {name}`, and allow its calls with intentions."
    plan.note(Level.TODO, resource, text)
    resource["spec"].skip("selector")
    made: dict[tuple[int, str], Json] = {}
    for server in resource["spec"]["servers"]:
        server.skip("name")
        server["port"].skip("name")
        tls, port = server["tls"], server["port"]["number"].integer()
        word = server["port"]["protocol"].text().upper()
        protocol, has_tls = _PROTOCOLS.get(word, "tcp"), word in ("HTTPS", "TLS") or bool(tls["mode"])
        if tls["mode"].text() != "SIMPLE" if has_tls else tls["httpsRedirect"].flag():
            text = (
                "The gateway has no redirects, passthrough or client certificates. This server stays closed."
            )
            plan.drop(server, text)
            continue
        plan.drop(server["bind"], "Give this address to the gateway with --bind.", Level.WIDER)
        shared = {"Port": port, "Protocol": protocol, "TLS": _tls(mesh, tls, name) if has_tls else None}
        for namespace, _, host in (it.lower().rpartition("/") for it in server["hosts"].texts()):
            hostname = "" if host == "*" or protocol == "tcp" else host
            new = {"Name": f"listener-{len(made) + 1}", "Hostname": hostname, **shared}
            section = made.setdefault((port, hostname), new)["Name"]
            namespace = mesh.namespace(resource) if namespace == "." else namespace or "*"
            found.append(Listener(name, section, port, protocol == "tcp", namespace, host))
    if made:
        plan.entry("api-gateway", name, resource)["Listeners"] = list(made.values())
    return found


def _tls(mesh: Inventory, tls: Field, gateway: str) -> Json:
    name = tls["credentialName"].text(gateway)
    tls.skip("serverCertificate", "privateKey")
    text = f"Store the certificate with `weft gateway certificate {name}`. Until then the port is closed."
    mesh.plan.note(Level.TODO, tls, text)
    versions = {f"{it}Version": tls[f"{it}ProtocolVersion"].text() for it in ("Min", "Max")}
    return {"Certificates": [{"Name": name}], **versions}


def attach(mesh: Inventory, outside: Outside, resource: Field, listeners: list[Listener]) -> bool:
    """Binds a VirtualService to the listeners that admit it. Returns whether any does."""
    plan, routed = mesh.plan, set[str]()
    plan.spend(len(listeners), resource)
    for listener in (it for it in listeners if it.namespace in ("*", mesh.namespace(resource))):
        for host in (it.lower() for it in resource["spec"]["hosts"].texts()):
            if not (covers(listener.host, host) or covers(host, listener.host)):
                continue
            label = "tcp" if listener.is_tcp else host.replace("*", "_")
            name = f"{listener.gateway}.{listener.port}.{label}"
            router = Router(mesh, outside, resource, name, listener.gateway, listener.port)
            if listener.is_tcp:
                if not router.tcp():
                    continue
                route = plan.entry("tcp-route", name, resource)
                route["Services"] = [{"Name": name}]
            else:
                if name not in routed:
                    start = route_count(mesh, name)
                    router.http()
                    if route_count(mesh, name) == start:
                        continue
                    plan.spend(start, resource)
                    merge_routes(mesh, name, start)
                route = plan.entry("http-route", name, resource)
                route.update(Hostnames=[] if host == "*" else [host], Rules=[{"Services": [{"Name": name}]}])
            routed.add(name)
            parent = {"Name": listener.gateway, "SectionName": listener.name}
            plan.spend(len(route.setdefault("Parents", [])), resource)
            if parent not in route["Parents"]:
                route["Parents"].append(parent)
    return bool(routed)


def report_unmatched(mesh: Inventory) -> None:
    """After all VirtualServices, since several may share a host."""
    for key in [it for it in mesh.plan.items if it.kind == "http-route"]:
        for source in mesh.plan.sources[key].values() if is_open(mesh, key.name) else ():
            mesh.plan.note(Level.CHANGED, source, NO_MATCH)


def covers(pattern: str, host: str) -> bool:
    return host.endswith(pattern[1:]) if pattern.startswith("*") else host == pattern
