"""Translates Istio's ServiceEntry hosts outside the mesh.

Sidecars route only to services, so a host with routing rules becomes a service. Its instances go into the
catalog, and an egress gateway dials them.
"""

from typing import NamedTuple

from weft.answers import Json

from .. import external, traffic
from ..plan import Key, Level, compact
from ..source import Field
from .inventory import Inventory, Service, is_mesh_internal, to_protocol

EGRESS_PORT = 15002  # the sidecar's egress proxy port; 15001 belongs to the transparent proxy
GATEWAY = "terminating-gateway"  # the default name of `weft gateway egress`
SYSTEM_ROOTS = "/etc/ssl/certs/ca-certificates.crt"


class LinkedHost(NamedTuple):
    """A host outside the mesh, and the service by which the egress gateway offers it."""

    host: str
    service: Service
    settings: Json  # this service's item in the terminating-gateway config entry


class ExternalHosts:
    def __init__(self, mesh: Inventory) -> None:
        self._mesh = mesh
        self._plan = mesh.plan
        self._entries = [
            resource for resource in mesh.of_kind("ServiceEntry") if not is_mesh_internal(resource)
        ]
        self._by_host: dict[str, Field] = {}
        self._links: dict[str, dict[int, LinkedHost]] = {}  # by host and port
        for resource in self._entries:
            self._add_service_entry(resource)

    def __contains__(self, host: str) -> bool:
        return host in self._by_host

    def alias_host(self, host: str) -> Service:
        """Makes the host name an alias of the service for its first HTTP port, and returns that service."""
        service = self.service(host, 0)
        self._mesh.hosts[host] = service.name
        self._plan.entry("service-defaults", service.name, service.origin)["VirtualPort"] = service.port
        for port in self._by_host[host]["spec"]["ports"]:
            if port["number"].integer() != service.port:
                text = "An outside host gets one port, so calls to this one fail. Define a service for it."
                self._plan.note(Level.DROPPED, port, text)
        return service

    def links(self, host: str) -> list[LinkedHost]:
        return list(self._links.get(host, {}).values())

    def service(self, host: str, number: int) -> Service:
        """Returns the service for one port of a host. For 0 or an unknown port, takes the first HTTP port, or
        else the first port."""
        resource = self._by_host[host]
        ports = list(resource["spec"]["ports"])
        usual = next((candidate for candidate in ports if _protocol(candidate) not in ("", "tcp")), ports[0])[
            "number"
        ].integer()
        number = number or usual
        links = self._links.setdefault(host, {})
        port = next((candidate for candidate in ports if candidate["number"].integer() == number), None)
        if port is None:
            return self.service(host, 0)
        if number not in links:
            name = host if number == usual else f"{host}-{number}"
            service = Service(name, self._mesh.namespace(resource), resource, number, is_outside=True)
            service.port_name = port["name"].text()
            service.target_port = port["targetPort"].text()
            service.is_declared = True
            self._mesh.services[name] = service
            links[number] = LinkedHost(host, service, {"Name": name, "DisableAutoHostRewrite": True})
            self._link_to_gateway(links[number], port)
        return links[number].service

    def originate_tls(self, link: LinkedHost, tls: Field) -> None:
        if tls["mode"].choice("DISABLE", "SIMPLE", "MUTUAL", "ISTIO_MUTUAL") == "DISABLE":
            return
        files = {"CertFile": tls["clientCertificate"].text(), "KeyFile": tls["privateKey"].text()}
        link.settings.update(compact(files), SNI=tls["sni"].text(link.host))
        link.settings["CAFile"] = tls["caCertificates"].text(SYSTEM_ROOTS)
        text = "The gateway checks only SNI and CAFile. Name its files in the terminating-gateway entry."
        for setting in (tls["credentialName"], tls["subjectAltNames"]):
            self._plan.drop(setting, text, Level.WIDER)
        if tls["mode"].text().upper() == "ISTIO_MUTUAL":
            self._plan.drop(tls["mode"], "The gateway has no Istio certificate. These calls fail.")
        defaults = self._plan.entry("service-defaults", link.service.name, tls)
        if defaults.get("Protocol") == "tcp":
            del defaults["Protocol"]  # callers now send plaintext HTTP, since the gateway adds TLS

    def report_unused_endpoints(self) -> None:
        for resource in self._entries:
            for unread in resource["spec"]["endpoints"].unread_fields():
                self._plan.drop(unread, "Callers dial the host's name directly, and not these endpoints.")

    def _add_service_entry(self, resource: Field) -> None:
        plan = self._plan
        spec = resource["spec"]
        spec.skip("resolution")
        for port in spec["ports"]:
            port.skip("name", "protocol")
        if spec["ports"]:
            for host in spec["hosts"].texts():
                if "*" not in host and host not in self._mesh.hosts:
                    self._by_host.setdefault(host, resource)
        hosts = [host.lower() for host in (*spec["hosts"].texts(), *spec["addresses"].texts())]
        ports = [port["number"].integer() for port in spec["ports"]]
        self._add_egress_rule(resource.resource.partition("/")[2], hosts, ports, resource)
        text = (
            f"The rule binds only programs that use the proxy at 127.0.0.1:{EGRESS_PORT}, and admits them "
            "all. Weft does not block direct connections."
        )
        plan.note(Level.WIDER, resource, text)

    def _add_egress_rule(self, name: str, hosts: list[str], ports: list[int], origin: Field) -> None:
        entry = self._plan.entry("egress", "global", origin)
        entry["BindPort"] = EGRESS_PORT
        entry.setdefault("Rules", []).append({"Name": name, "Hosts": hosts, "Ports": ports})

    def _link_to_gateway(self, link: LinkedHost, port: Field) -> None:
        plan = self._plan
        service = link.service
        resource = link.service.origin
        machines = [self._mesh.vm_workload(resource, endpoint) for endpoint in resource["spec"]["endpoints"]]
        places = [(machine.address, service.port_of(machine), machine.labels) for machine in machines]
        places = places or [(link.host, port["targetPort"].integer(service.port), {})]
        for at, (address, number, labels) in enumerate(places, 1):
            fields = {"ID": f"{service.name}-{at}", "Service": service.name, "Port": number}
            instance = {
                "Node": {"Node": f"outside-{address.replace(':', '-')}", "Address": address},
                "Service": fields | {"Meta": traffic.labels_to_meta(labels)},
                "Checks": [],
            }
            plan.spend_on(instance, resource)
            key = Key(external.KIND, external.name_of(instance))
            plan.put(key, external.registration(instance), resource)
        hosts = sorted({place[0] for place in places})
        numbers = sorted({place[1] for place in places})
        self._add_egress_rule(f"{service.name}-instances", hosts, numbers, resource)
        plan.entry("terminating-gateway", GATEWAY, resource).setdefault("Services", []).append(link.settings)
        # An empty resolver is enough to give the service a virtual address.
        plan.entry("service-resolver", service.name, resource)
        if _protocol(port):
            plan.entry("service-defaults", service.name, resource)["Protocol"] = _protocol(port)
        text = "Its calls now pass `weft gateway egress`. Run that where no alias hides the host's name."
        plan.note(Level.TODO, resource, text)


def _protocol(port: Field) -> str:
    return to_protocol(port["protocol"].text(port["name"].text()).lower())
