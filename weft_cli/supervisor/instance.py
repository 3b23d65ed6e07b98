"""The service instance that a command registers, and the API calls that keep it registered."""

import socket
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import urlsplit

import orjson

from weft.kernel.credential import ADDRESSES_HEADER, ADDRESSES_MAX, Credential
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError
from weft.kernel.limits import SIDECAR_PORTS
from weft.kernel.own_address import towards
from weft.kernel.peers import split_qualified
from weft.kernel.transparent import TRANSPARENT

from ..client.api import ApiClient, ApiError, is_local
from ..client.rows import DRAIN_REASON, with_sidecars
from .local_lock import lock

TTL_S = 15
EXPIRED = "TTL expired"  # the output of a check that nobody has told for so long
ENDING_S = 5.0  # for a registry to answer who ends
GONE_AFTER = "1m"  # the least that is allowed: an instance that was killed leaves the catalog by itself


@dataclass(frozen=True, slots=True)
class Upstream:
    """A service that the application calls, at a port of loopback or a Unix socket."""

    service: str  # `orders`, or `orders@west`
    port: int = 0
    socket_path: str = ""

    def document(self) -> dict[str, Any]:
        name, peer = split_qualified(self.service)
        said = {"DestinationName": name} | ({"DestinationPeer": peer} if peer else {})
        if self.socket_path:
            return {**said, "LocalBindSocketPath": self.socket_path}
        return {**said, "LocalBindPort": self.port}


@dataclass(frozen=True, slots=True)
class Instance:
    """`port` 0: it takes no calls. `address` is "" where the registry's node is this machine."""

    service: str
    id: str
    port: int = 0
    address: str = ""
    sidecar_port: int = 0
    upstreams: tuple[Upstream, ...] = ()
    tags: tuple[str, ...] = ()
    kind: str = ""  # of a gateway
    redirect_port: int = 0  # not 0: the proxy is transparent
    caught: tuple[tuple[str, str], ...] = ()  # real `IP:PORT`, service
    meta: tuple[tuple[str, str], ...] = ()
    local_address: str = ""  # where the sidecar finds the application, if not on 127.0.0.1

    @property
    def check_id(self) -> str:
        return f"service:{self.id}"

    def definition(self) -> dict[str, Any]:
        """What the registry is given. The one check is ours to tell: we see the application on loopback,
        where no registry of another machine may look."""
        sidecar: dict[str, Any] = {"Proxy": {"Upstreams": [it.document() for it in self.upstreams]}}
        if self.redirect_port:
            settings = {"OutboundListenerPort": self.redirect_port, "Addresses": dict(self.caught)}
            sidecar["Proxy"] |= {"Mode": TRANSPARENT, "TransparentProxy": settings}
        if self.local_address:
            sidecar["Proxy"]["LocalServiceAddress"] = self.local_address
        if self.address:
            sidecar |= {"Address": self.address, "Port": self.sidecar_port}
        elif self.sidecar_port:
            sidecar["Port"] = self.sidecar_port
        return {
            "Name": self.service,
            "ID": self.id,
            "Port": self.port,
            "Address": self.address,
            "Tags": list(self.tags),
            "Meta": dict(self.meta),
            "Check": {
                "CheckID": self.check_id,
                "Name": "Application",
                "TTL": f"{TTL_S}s",
                "Status": "critical",
                "DeregisterCriticalServiceAfter": GONE_AFTER,
            },
            "Connect": {"SidecarService": sidecar},
        }


class Registration:
    """Tells one registry of the instance. Each method raises Refused and Unavailable, and blocks."""

    def __init__(self, api: ApiClient, instance: Instance) -> None:
        self._api = api.without_waiting()  # no signal could end that wait
        self.instance = instance
        self.is_local = is_local(api.registry)

    @property
    def name(self) -> str:
        """Of the instance, among all that this machine runs for any registry."""
        return f"{self._api.registry.replace('//localhost:', '//127.0.0.1:')} {self.instance.id}"

    def seems_alive(self) -> bool:
        """Whether the registry's checks show that an instance of this id runs. False without an answer."""
        instance, api = self.instance, self._api.anew(ENDING_S)
        sidecar_id = f"service:{instance.id}-sidecar-proxy:1"
        asked = " or ".join(
            f"CheckID == {orjson.dumps(it).decode()}" for it in (instance.check_id, sidecar_id)
        )
        try:
            checks = api.get("/v1/agent/checks", filter=asked)
            own = checks.get(instance.check_id, {})
            if own.get("Type") != "ttl" or own["Output"] == EXPIRED:
                return False
            if not instance.kind:
                return bool(checks.get(sidecar_id, {}).get("Status") == "passing")
            # Nothing checks a gateway's listener. At our own address, the lock has shown that none runs.
            address = api.get(f"/v1/agent/service/{instance.id}")["Address"]
            return bool(own["Status"] == "passing" and address != instance.address)
        except WeftError:
            return False

    def move_application(self, local_address: str) -> None:
        """Tells the sidecar where the application listens. The credential stays."""
        moved = replace(self.instance, local_address=local_address)
        self._api.call("PUT", "/v1/agent/service/register", {}, moved.definition())
        self.instance = moved

    def make(self) -> Credential:
        """Registers it, also where it is registered already; an earlier credential ends."""
        answer = self._api.call(
            "PUT", "/v1/agent/service/register", {"credential": ""}, self.instance.definition()
        )
        self._leave_maintenance()
        return Credential.from_json(orjson.dumps(answer))

    def resume(self, sidecar_port: int) -> None:
        """Registers it with the port at which its sidecar listens already. The credential stays."""
        instance = replace(self.instance, sidecar_port=self.instance.sidecar_port or sidecar_port)
        self._api.anew(ENDING_S).call("PUT", "/v1/agent/service/register", {}, instance.definition())
        self._leave_maintenance()

    def _leave_maintenance(self) -> None:
        """In which an interrupted end has left it."""
        for each in with_sidecars(self._api, self.instance.id):
            self._api.call("PUT", f"/v1/agent/service/maintenance/{each}", {"enable": "false"})

    def enter_maintenance(self) -> None:
        path = f"/v1/agent/service/maintenance/{self.instance.id}"
        self._api.anew(ENDING_S).call("PUT", path, {"enable": "true", "reason": DRAIN_REASON})

    def tell(self, is_well: bool, note: str) -> None:
        verb = "pass" if is_well else "fail"
        path = f"/v1/agent/check/{verb}/{self.instance.check_id}"
        self._api.anew(ENDING_S).call("PUT", path, {"note": note})

    def outage(self) -> WeftError | None:
        """Why no leader answers; None if one does. An agent answers much else without its servers."""
        try:
            self._api.anew(ENDING_S).get(f"/v1/catalog/service/{self.instance.service}", consistent="")
        except Unavailable as error:
            return error
        except ApiError as error:
            return error if error.status >= 500 else None
        return None

    def servers(self) -> tuple[str, ...]:
        """The addresses that a new credential would have; none from older servers."""
        api = self._anonymous()
        api.get("/v1/status/peers")
        return tuple(filter(None, api.answer_headers.get(ADDRESSES_HEADER, "").split(",")))[:ADDRESSES_MAX]

    def trust_domain(self) -> str:
        """Of the cluster that answers; "" without an answer."""
        try:
            return str(self._anonymous().get("/v1/connect/ca/roots")["TrustDomain"])
        except WeftError:
            return ""

    def _anonymous(self) -> ApiClient:
        """For public facts. A restored cluster may not know our token."""
        return self._api.as_token("anonymous").anew(ENDING_S)

    def node(self) -> str | None:
        """The agent's node. None on a clone of another machine, and "" where no agent tells."""
        try:
            membership = self._api.anew(ENDING_S).get("/v1/agent/membership") if self.is_local else {}
        except WeftError:
            return ""
        return None if membership.get("State") == "clone" else str(membership.get("Node", ""))

    def remove(self) -> None:
        try:
            self._api.anew(ENDING_S).call("PUT", f"/v1/agent/service/deregister/{self.instance.id}")
        except ApiError as refused:
            if refused.status != 404:
                raise


def own_address(registry: str) -> str:
    """The address by which this machine reaches the registry at `registry`, a URL; "" where that is on this
    machine and knows its node's address. Raises EnvironmentProblem."""
    if is_local(registry):
        return ""
    found = towards(registry, races=True)
    if isinstance(found, OSError):
        host, why = urlsplit(registry).hostname, found.strerror or found
        raise EnvironmentProblem(
            f"cannot reach the registry at {host} ({why}): give --http-addr, or --address"
        )
    return found


def free_port(address: str) -> int:
    """For the sidecar, where no agent of this machine knows which are taken. Raises EnvironmentProblem."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for port in SIDECAR_PORTS:
        with socket.socket(family) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, port))
            except OSError:
                continue
        if held := lock(f"sidecar port {address} {port}"):  # against a command that starts at the same time
            held.detach()
            return port
    first, last = SIDECAR_PORTS[0], SIDECAR_PORTS[-1]
    raise EnvironmentProblem(f"no port of {address} from {first} to {last} is free for the sidecar")
