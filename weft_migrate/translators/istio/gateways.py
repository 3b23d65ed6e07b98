"""Translates Istio Gateways into api-gateway entries. Each host gets a router with Istio's route order."""

from typing import NamedTuple

from registry.config_entries.ingress_gateways import LISTENERS_MAX
from weft.answers import Json
from weft.proxy_rules.headers import FORWARDED

from ..plan import Key, Level, compact
from ..source import Field
from ..traffic import NO_ROUTE
from ..validation import remove_edits
from .external_hosts import ExternalHosts
from .inventory import Inventory
from .routes import NO_MATCH, Router, lacks_catch_all, merge_routes, route_count

_PROTOCOLS = {"HTTP": "http", "HTTPS": "http", "HTTP2": "http2", "GRPC": "grpc", "TCP": "tcp", "TLS": "tcp"}


class Listener(NamedTuple):
    gateway: str  # the name of Weft's api-gateway
    name: str
    port: int
    is_tcp: bool
    namespace: str  # VirtualServices of this namespace may attach; `*` means all
    host: str
    source: str  # the name of Istio's Gateway


def translate_gateways(mesh: Inventory, resources: list[Field]) -> dict[str, list[Listener]]:
    """Returns each Istio Gateway's listeners. Gateways that select the same pods share one api-gateway."""
    owners: dict[object, str] = {}
    sections: dict[str, dict[tuple[int, str], Json]] = {}
    listeners = {}
    for resource in resources:
        name = mesh.name(resource)
        labels = resource["spec"]["selector"].text_map()
        pods = mesh.selected_workloads(labels, resource) if labels else []
        marks = [frozenset(labels.items()) or name, *(pod.resource for pod in pods)]
        owner = mesh.gateways[name] = next((owners[mark] for mark in marks if mark in owners), name)
        owners.update({mark: owner for mark in marks if mark not in owners})
        listeners[name] = _add_listeners(mesh, resource, sections.setdefault(owner, {}))
    return listeners


def _add_listeners(mesh: Inventory, resource: Field, sections: dict[tuple[int, str], Json]) -> list[Listener]:
    """Adds a Gateway's `servers` to `sections`, the api-gateway's listeners by port and host."""
    plan = mesh.plan
    source = mesh.name(resource)
    listeners = []
    name = mesh.gateways[source]
    earlier = set(sections)
    plan.spend(len(sections), resource)
    text = f"Run `weft gateway ingress --api --service {name}`, and allow its calls with intentions."
    plan.note(Level.TODO, resource, text)
    resource["spec"].skip("selector")
    for server in resource["spec"]["servers"]:
        server.skip("name")
        server["port"].skip("name")
        tls = server["tls"]
        port = server["port"]["number"].integer()
        word = server["port"]["protocol"].text().upper()
        protocol = _PROTOCOLS.get(word, "tcp")
        has_tls = word in ("HTTPS", "TLS") or bool(tls["mode"])
        if tls["mode"].text() != "SIMPLE" if has_tls else tls["httpsRedirect"].flag():
            text = (
                "Redirects, passthrough and client certificates are not translated, so this server stays "
                "closed. Write a listener with RedirectToHTTPS, TLS.Mode or TLS.FrontendValidation."
            )
            plan.drop(server, text)
            continue
        plan.drop(server["bind"], "Give this address to the gateway with --bind.", Level.WIDER)
        tls_settings = _translate_tls(mesh, tls, source) if has_tls else None
        shared = {"Port": port, "Protocol": protocol, "TLS": tls_settings}
        plan.spend(len(sections), server)
        first = next((other for other in sections.values() if other["Port"] == port), shared)
        is_tcp_taken = protocol == "tcp" and (port, "") in earlier
        if is_tcp_taken or (first["Protocol"], bool(first["TLS"])) != (protocol, has_tls):
            plan.drop(server, "An earlier server has this port for another use. Give this one its own port.")
            continue
        for namespace, _, host in (pattern.lower().rpartition("/") for pattern in server["hosts"].texts()):
            # Only HTTPS listeners get a host name. On a plaintext port, Istio selects the host in the routes.
            hostname = host if has_tls and host != "*" and protocol != "tcp" else ""
            if (port, hostname) not in sections and len(sections) == LISTENERS_MAX:
                text = f"A gateway has {LISTENERS_MAX} listeners. Use a second one."
                plan.note(Level.DROPPED, server, text)
                continue
            new = {"Name": f"listener-{len(sections) + 1}", "Hostname": hostname, **shared}
            section = sections.setdefault((port, hostname), new)["Name"]
            if sections[port, hostname]["TLS"] != shared["TLS"]:
                text = "An earlier server has this port and host. Its TLS settings apply."
                plan.note(Level.CHANGED, tls, text)
            namespace = mesh.namespace(resource) if namespace == "." else namespace or "*"
            listeners.append(Listener(name, section, port, protocol == "tcp", namespace, host, source))
    if listeners:
        plan.entry("api-gateway", name, resource)["Listeners"] = list(sections.values())
    return listeners


def _translate_tls(mesh: Inventory, tls: Field, gateway: str) -> Json:
    name = tls["credentialName"].text(gateway)
    tls.skip("serverCertificate", "privateKey")
    text = f"Store the certificate with `weft gateway certificate {name}`. Until then the port is closed."
    mesh.plan.note(Level.TODO, tls, text)
    versions = {f"{bound}Version": tls[f"{bound}ProtocolVersion"].text() for bound in ("Min", "Max")}
    return {"Certificates": [{"Name": name}], **versions}


def attach_virtual_service(
    mesh: Inventory,
    outside: ExternalHosts,
    resource: Field,
    listeners: list[Listener],
    added: set[tuple[str, str]],
) -> bool:
    """Binds a VirtualService to the gateway listeners that admit it. Returns False if none does. `added`
    records the (router name, Gateway name) pairs whose routes exist, to avoid duplicates. The Gateway name is
    "" unless the VirtualService has matches for specific Gateways."""
    plan = mesh.plan
    is_bound = False
    names_gateways = any(match["gateways"] for route in resource["spec"]["http"] for match in route["match"])
    plan.spend(len(listeners), resource)
    for listener in (
        listener for listener in listeners if listener.namespace in ("*", mesh.namespace(resource))
    ):
        for wanted in (pattern.lower() for pattern in resource["spec"]["hosts"].texts()):
            if not (matches_host(listener.host, wanted) or matches_host(wanted, listener.host)):
                continue
            host = wanted if matches_host(listener.host, wanted) else listener.host
            label = "tcp" if listener.is_tcp else host.replace("*", "_")
            name = f"{listener.gateway}.{listener.port}.{label}"
            router = Router(mesh, outside, resource, name, listener.source, listener.port)
            mark = name, listener.source if names_gateways else ""
            if listener.is_tcp:
                if not router.add_tcp_route():
                    continue
                route = plan.entry("tcp-route", name, resource)
                route["Services"] = [{"Name": name}]
            else:
                if mark not in added:
                    start = route_count(mesh, name)
                    router.add_http_routes()
                    if route_count(mesh, name) == start:
                        continue
                    plan.spend(start, resource)
                    merge_routes(mesh, name, start)
                route = plan.entry("http-route", name, resource)
                route.update(Hostnames=[] if host == "*" else [host], Rules=[{"Services": [{"Name": name}]}])
            added.add(mark)
            is_bound = True
            parent = {"Name": listener.gateway, "SectionName": listener.name}
            plan.spend(len(route.setdefault("Parents", [])), resource)
            if parent not in route["Parents"]:
                route["Parents"].append(parent)
    return is_bound


def report_unmatched(mesh: Inventory) -> None:
    """Reports hosts without a catch-all route. Call it last, since VirtualServices may share a host."""
    for key in [key for key in mesh.plan.items if key.kind == "http-route"]:
        if lacks_catch_all(mesh, key.name):
            for source in mesh.plan.sources[key].values():
                mesh.plan.note(Level.CHANGED, source, NO_MATCH)


def move_forwarded_edits(mesh: Inventory) -> None:
    """Moves edits of X-Forwarded headers from a gateway's service-router to its http-route. Only an
    http-route may edit these headers. The move happens only if all routes make the same edits."""
    plan = mesh.plan
    for key in [key for key in plan.items if key.kind == "http-route"]:
        routes = plan.items[Key("service-router", key.name)]["Routes"]
        plan.spend(len(routes), plan.origins[key])
        edits = [
            route["Destination"].get("RequestHeaders", {})
            for route in routes
            if route["Destination"].get("Service") != NO_ROUTE
        ]
        forwarded = [
            {
                verb: {
                    name: value
                    for name, value in edit.get(verb, {}).items()
                    if name.lower().encode() in FORWARDED
                }
                for verb in ("Set", "Add")
            }
            | {"Remove": [name for name in edit.get("Remove", ()) if name.lower().encode() in FORWARDED]}
            for edit in edits
        ]
        if not forwarded or not compact(forwarded[0]) or any(other != forwarded[0] for other in forwarded):
            continue
        plan.items[key]["Rules"][0]["Filters"] = {"Headers": [compact(forwarded[0])]}
        for edit in edits:
            for verb, names in compact(forwarded[0]).items():
                remove_edits(edit, verb, names)


def matches_host(pattern: str, host: str) -> bool:
    return host.endswith(pattern[1:]) if pattern.startswith("*") else host == pattern
