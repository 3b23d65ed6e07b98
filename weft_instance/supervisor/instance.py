"""The service instance that a command registers, and the API calls that keep it registered."""

import contextlib
import socket
import threading
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import orjson

from weft.api_client.client import ApiClient, ApiError, Spare, is_local
from weft.api_client.instances import remove_instance
from weft.host.own_address import address_family, source_address_for
from weft.identity.credential import ADDRESSES_HEADER, ADDRESSES_MAX, Credential, secret_digest
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError
from weft.kernel.limits import SIDECAR_PORTS
from weft.protocol.check_outputs import is_expired
from weft.protocol.instance_names import service_of, split_instance
from weft.protocol.peers import split_qualified
from weft.protocol.ports import split_port
from weft.protocol.supervised import APPLICATION_CHECK, DRAIN_REASON, PUBLIC_PORTS_KEY, SUPERVISED_KEY
from weft.protocol.transparent import TRANSPARENT

from .core import TTL_S
from .local_lock import KEPT, lock

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, Service

UPSTREAM_HOST = "127.0.0.1"
# Where weft-service@ may put sockets. No application has that unit's user, so its group may use them too.
UNIT_SOCKETS = "/run/weft-service/"
STOPPED = "it is stopped, and stays registered until its maintenance ends"
LEAVING = "it is stopping; instances outside the mesh take over"
SHORT_TIMEOUT_S = 5.0  # the timeout of calls that must not delay a shutdown
DEREGISTER_AFTER = "1m"  # when the registry deregisters a killed instance; it accepts no shorter time


@dataclass(frozen=True, slots=True)
class Upstream:
    """A service that the application calls, at a port of loopback or a Unix socket."""

    service: str  # `orders`, `orders@west`, `orders/orders-1` or `orders:grpc`
    port: int = 0
    socket_path: str = ""
    host: str = UPSTREAM_HOST

    @property
    def address(self) -> str:
        """The address as the sidecar's admin port shows it."""
        return f"unix:{self.socket_path}" if self.socket_path else f"{self.host}:{self.port}"

    def to_json(self) -> dict[str, Any]:
        host, port = split_port(self.service)
        destination, instance_id = split_instance(host)
        name, peer = split_qualified(destination)
        body = {"DestinationName": name} | ({"DestinationPeer": peer} if peer else {})
        body |= {"DestinationPort": port} if port else {}
        body |= {"DestinationInstance": instance_id} if instance_id else {}
        if self.socket_path:
            body |= {"LocalBindSocketMode": "0660"} if self.socket_path.startswith(UNIT_SOCKETS) else {}
            return {**body, "LocalBindSocketPath": self.socket_path}
        body |= {"LocalBindAddress": self.host} if self.host != UPSTREAM_HOST else {}
        return {**body, "LocalBindPort": self.port}


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance to register. With `port` 0 it takes no calls. `address` is "" for a local registry."""

    service: str
    id: str
    port: int = 0
    address: str = ""
    sidecar_port: int = 0
    upstreams: tuple[Upstream, ...] = ()
    tags: tuple[str, ...] = ()
    kind: str = ""  # set only for a gateway
    redirect_port: int = 0  # set only for a transparent proxy
    caught: tuple[tuple[str, str], ...] = ()  # the (`IP:PORT`, service) pairs of --catch
    meta: tuple[tuple[str, str], ...] = ()
    local_address: str = ""  # where the sidecar finds the application, if not on 127.0.0.1
    named_ports: tuple[tuple[str, int], ...] = ()  # one of them is `port`
    public_ports: tuple[int, ...] = ()
    is_address_given: bool = False  # by --address
    # What mesh discovery adds: upstreams, and what the application has registered. The options above win.
    discovered: tuple[Upstream, ...] = ()
    own_address: str = ""  # the sidecar's listener does not follow it
    own_checks: tuple[dict[str, Any], ...] = ()
    own_tags: tuple[str, ...] = ()
    own_meta: tuple[tuple[str, str], ...] = ()
    own_rest: tuple[tuple[str, object], ...] = ()  # other fields of the definition
    own_notes: str = ""  # of the supervisor's check
    further_rows: tuple[dict[str, Any], ...] = ()  # definitions; the agent removes them with the instance

    @property
    def listed_address(self) -> str:
        return self.address if self.is_address_given else self.own_address or self.address

    @property
    def check_id(self) -> str:
        return f"service:{self.id}"

    @property
    def ids(self) -> tuple[str, str]:
        """The ids of the instance and of its sidecar."""
        return self.id, f"{self.id}-sidecar-proxy"

    @property
    def ports(self) -> tuple[int, ...]:
        """All ports of the application."""
        return tuple(port for _, port in self.named_ports or [("", self.port)] if port)

    @property
    def all_upstreams(self) -> tuple[Upstream, ...]:
        declared = {upstream.service for upstream in self.upstreams}
        return (*self.upstreams, *(added for added in self.discovered if added.service not in declared))

    @property
    def upstreams_on_own_ports(self) -> tuple[Upstream, ...]:
        """The upstreams that use the same port number as the application, at another loopback address."""
        return tuple(upstream for upstream in self.upstreams if upstream.port in self.ports)

    def definition(self) -> dict[str, Any]:
        """Returns the registration, with a TTL check because a remote registry cannot probe loopback."""
        ports = [{"Name": name, "Port": number} for name, number in self.named_ports]
        # The registry accepts a caught address for a named port or an instance only with such an upstream.
        caught = {name for _, name in self.caught if name != service_of(name)} - {
            upstream.service for upstream in self.upstreams
        }
        upstreams = (*self.all_upstreams, *map(Upstream, sorted(caught)))
        sidecar: dict[str, Any] = {"Proxy": {"Upstreams": [upstream.to_json() for upstream in upstreams]}}
        if self.redirect_port:
            settings = {"OutboundListenerPort": self.redirect_port, "Addresses": dict(self.caught)}
            sidecar["Proxy"] |= {"Mode": TRANSPARENT, "TransparentProxy": settings}
        if self.tags or self.meta or self.own_tags or self.own_meta:
            sidecar["Proxy"]["Config"] = {SUPERVISED_KEY: True}
        if self.public_ports:
            sidecar["Proxy"].setdefault("Config", {})[PUBLIC_PORTS_KEY] = list(self.public_ports)
        if self.local_address:
            sidecar["Proxy"]["LocalServiceAddress"] = self.local_address
        if self.address:
            sidecar |= {"Address": self.address, "Port": self.sidecar_port}
        elif self.sidecar_port:
            sidecar["Port"] = self.sidecar_port
        return {
            **dict(self.own_rest),
            "Name": self.service,
            "ID": self.id,
            "Port": self.port,
            **({"Ports": ports} if ports else {}),
            "Address": self.listed_address,
            "Tags": [*self.tags, *(tag for tag in self.own_tags if tag not in self.tags)],
            "Meta": dict(self.own_meta) | dict(self.meta),
            "Check": {
                "CheckID": self.check_id,
                "Name": APPLICATION_CHECK,
                "TTL": f"{TTL_S}s",
                "Status": "critical",
                "DeregisterCriticalServiceAfter": DEREGISTER_AFTER,
                **({"Notes": self.own_notes} if self.own_notes else {}),
            },
            **({"Checks": list(self.own_checks)} if self.own_checks else {}),
            "Connect": {"SidecarService": sidecar},
        }


class Registration:
    """Manages one instance's registration. Methods block, and raise ApiError or Unavailable."""

    def __init__(self, api: ApiClient, instance: Instance) -> None:
        # Turn off the client's blocking wait for a starting registry, which a signal could not interrupt.
        self.api = api.without_waiting()
        self.api.spare = Spare()
        self.instance = instance
        self.is_local = is_local(api.registry)
        self.credential_token: str | None = None  # whose deletion revokes the credential, if that is known
        self._is_new = True
        self._writing = threading.Lock()  # so that an older definition cannot overtake a newer one
        self._reporting = threading.Lock()  # the same for reports
        self._is_leaving = False

    @property
    def name(self) -> str:
        """A lock name that is unique on this machine: the registry's URL and the instance id."""
        return f"{self.api.registry.replace('//localhost:', '//127.0.0.1:')} {self.instance.id}"

    def seems_alive(self) -> bool:
        """Whether the registry's checks show that an instance of this id runs. False without an answer."""
        instance = self.instance
        api = self.api.fresh_copy(SHORT_TIMEOUT_S)
        sidecar_id = f"service:{instance.id}-sidecar-proxy:1"
        expression = " or ".join(
            f"CheckID == {orjson.dumps(check_id).decode()}" for check_id in (instance.check_id, sidecar_id)
        )
        try:
            checks: dict[str, HealthCheck] = api.get("/v1/agent/checks", filter=expression)
            own = checks.get(instance.check_id)
            if not own or own["Type"] != "ttl" or is_expired(own):
                return False
            if not instance.kind:
                return sidecar_id in checks and checks[sidecar_id]["Status"] == "passing"
            # A gateway has no sidecar check, so use its TTL check. A gateway registered at our own address
            # must be dead, because we hold the local lock on its id.
            registered: Service = api.get(f"/v1/agent/service/{instance.id}")
            return own["Status"] == "passing" and registered["Address"] != instance.address
        except WeftError:
            return False

    def update(self, instance: Instance, api: ApiClient | None = None) -> None:
        """Replaces the registration. Its health, its maintenance and the sidecar's credential stay.

        `api` replaces the client in use, unless the registry refuses it.
        """
        with self._writing:
            api = api or self.api
            api.call("PUT", "/v1/agent/service/register", {}, instance.definition())
            _write_further_rows(api, instance, self.instance.further_rows)
            self.instance = instance
            self._use(api)

    def client_with(self, token: str | None) -> ApiClient:
        return self.api if token is None else self.api.with_token(token).without_waiting()

    def _use(self, api: ApiClient) -> None:
        api.spare.secret = self.api.spare.secret
        self.api = api

    def hold(self, credential: Credential) -> None:
        """Lets the credential keep the instance once the token has ended."""
        self.api.spare.secret = credential.secret

    def adopt(self, instance: Instance, token: str) -> None:
        """Takes over the old supervisor's registration in a hot restart. Any maintenance mode stays on."""
        self._use(self.client_with(token))
        self.instance = instance
        self._is_new = False

    def register(self) -> Credential:
        """Registers the instance, even if it exists. This revokes its earlier credential."""
        with self._writing:
            body = self.instance.definition()
            answer = self.api.call("PUT", "/v1/agent/service/register", {"credential": ""}, body)
            self.credential_token = self.api.token
            self._restore_further_rows(self.api)
        self._end_earlier_drain()
        return Credential.from_json(orjson.dumps(answer))

    def resume(self, sidecar_port: int, token: str | None = None) -> None:
        """Registers the instance with the port of its running sidecar. The credential stays valid.

        `token` replaces the one in use, unless the registry refuses it.
        """
        with self._writing:
            api = self.client_with(token)
            self._register_running(api.fresh_copy(SHORT_TIMEOUT_S), sidecar_port, {})
            self._use(api)
            self._restore_further_rows(api.fresh_copy(SHORT_TIMEOUT_S))
        self._end_earlier_drain()

    def hand_over(self, sidecar_port: int, credential: Credential) -> None:
        """Ties the running sidecar's credential to the token in use, so that no other one can revoke it."""
        with self._writing:
            query = {"holds": secret_digest(credential.secret).hex()}
            self._register_running(self.api.fresh_copy(SHORT_TIMEOUT_S), sidecar_port, query)
            self.credential_token = self.api.token

    def _register_running(self, api: ApiClient, sidecar_port: int, query: dict[str, str]) -> None:
        instance = replace(self.instance, sidecar_port=self.instance.sidecar_port or sidecar_port)
        api.call("PUT", "/v1/agent/service/register", query, instance.definition())

    def _restore_further_rows(self, api: ApiClient) -> None:
        """A refusal must not keep the instance from starting. The next `update` then tries again."""
        try:
            _write_further_rows(api, self.instance)
        except ApiError:
            self.instance = replace(self.instance, further_rows=())

    def _end_earlier_drain(self) -> None:
        """At the first registration, ends any drain of an earlier supervisor.

        Later calls do nothing, so a drain that began under this supervisor stays.
        """
        if self._is_new:
            self.end_maintenance(self.instance.ids)
        self._is_new = False

    def end_maintenance(self, ids: Iterable[str]) -> None:
        """Ends the maintenance of those `ids` that a drain has put there. An operator's stays."""
        reasons = maintenance_reasons(self.api, self.instance)
        for service_id in ids:
            if reasons.get(service_id) == DRAIN_REASON:
                self.api.call("PUT", f"/v1/agent/service/maintenance/{service_id}", {"enable": "false"})

    def ids_in_use(self) -> list[str]:
        """Returns the ids of the instance and of its sidecar, except those known to be in maintenance."""
        reasons = {}
        with contextlib.suppress(WeftError):
            reasons = maintenance_reasons(self.api.fresh_copy(SHORT_TIMEOUT_S), self.instance)
        return [service_id for service_id in self.instance.ids if service_id not in reasons]

    def enter_maintenance(self, service_id: str = "") -> None:
        """Begins a drain of the instance, or of its sidecar if given that one's id."""
        path = f"/v1/agent/service/maintenance/{service_id or self.instance.id}"
        self.api.fresh_copy(SHORT_TIMEOUT_S).call("PUT", path, {"enable": "true", "reason": DRAIN_REASON})

    def report_health(self, is_healthy: bool, note: str) -> None:
        api = self.api.fresh_copy(SHORT_TIMEOUT_S)
        with self._reporting:
            verb = "pass" if is_healthy else "fail"
            if is_healthy and self._is_leaving:
                verb = "warn"
                note = LEAVING
            path = f"/v1/agent/check/{verb}/{self.instance.check_id}"
            api.call("PUT", path, {"note": note} | ({} if is_healthy else {"alive": "true"}))

    def announce_leaving(self) -> None:
        """Reports a warning from now on. Clients of the catalog then move on, and sidecars still call."""
        self._is_leaving = True
        self.report_health(is_healthy=True, note="")

    def detect_outage(self) -> WeftError | None:
        """Probes the leader with a consistent read, which an agent must forward. Returns any error."""
        try:
            api = self.api.fresh_copy(SHORT_TIMEOUT_S)
            api.get(f"/v1/catalog/service/{self.instance.service}", consistent="")
        except Unavailable as error:
            return error
        except ApiError as error:
            return error if error.status >= 500 else None
        return None

    def server_addresses(self) -> tuple[str, ...]:
        """Returns the servers' current addresses."""
        api = self._anonymous_client()
        api.get("/v1/status/peers")
        return tuple(filter(None, api.response_headers.get(ADDRESSES_HEADER, "").split(",")))[:ADDRESSES_MAX]

    def trust_domain(self) -> str:
        try:
            return str(self._anonymous_client().get("/v1/connect/ca/roots")["TrustDomain"])
        except WeftError:
            return ""

    def _anonymous_client(self) -> ApiClient:
        """Returns a client with the anonymous token, because a restored cluster may reject our own."""
        return self.api.with_token("anonymous").fresh_copy(SHORT_TIMEOUT_S)

    def fetch_node_name(self) -> str | None:
        """Returns the agent's node name, None on a cloned machine, or "" if no agent responds."""
        try:
            membership = (
                self.api.fresh_copy(SHORT_TIMEOUT_S).get("/v1/agent/membership") if self.is_local else {}
            )
        except WeftError:
            return ""
        return None if membership.get("State") == "clone" else str(membership.get("Node", ""))

    def fetch_node_address(self) -> str:
        """Returns the address of the instance's node, or "" if the catalog does not tell it."""
        api = self.api.fresh_copy(SHORT_TIMEOUT_S)
        with contextlib.suppress(WeftError):
            node = api.get("/v1/agent/checks").get(self.instance.check_id, {}).get("Node")
            rows = api.get(f"/v1/catalog/service/{self.instance.service}", stale="")
            return next((str(row["Address"]) for row in rows if row["Node"] == node), "")
        return ""

    def deregister(self) -> None:
        """Revokes the credential, and removes the instance unless an operator has put it into maintenance."""
        if self._writing.acquire(timeout=SHORT_TIMEOUT_S):  # a registration under way must not follow this
            self._writing.release()
        api = self.api.fresh_copy(SHORT_TIMEOUT_S)
        if set(maintenance_reasons(api, self.instance).values()) <= {DRAIN_REASON}:
            remove_instance(api, self.instance.id)
            return
        self.report_health(is_healthy=False, note=STOPPED)
        # Nobody gets the new credential, and it revokes ours.
        api.call("PUT", "/v1/agent/service/register", {"credential": ""}, self.instance.definition())


def _write_further_rows(api: ApiClient, instance: Instance, written: tuple[dict[str, Any], ...] = ()) -> None:
    """Turns the rows that are `written` into the instance's. Raises ApiError, Unavailable."""
    for row in instance.further_rows:
        if row not in written:
            api.call("PUT", "/v1/agent/service/register", {}, row)
    for row_id in {row["ID"] for row in written} - {row["ID"] for row in instance.further_rows}:
        remove_instance(api, row_id)


def maintenance_reasons(api: ApiClient, instance: Instance) -> dict[str, str]:
    """Returns why the instance and its sidecar are in maintenance, by id."""
    checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
    found = (checks.get(f"_service_maintenance:{service_id}") for service_id in instance.ids)
    return {check["ServiceID"]: check["Notes"] for check in found if check}


def is_supervised(api: ApiClient, instance_id: str) -> bool:
    checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
    own = checks.get(f"service:{instance_id}")
    if not own or (own["Name"], own["Type"]) != (APPLICATION_CHECK, "ttl"):
        return False
    return not is_expired(own)


def own_address(registry: str) -> str:
    """Returns the local address that leads to the URL `registry`. Returns "" for a local registry, which
    knows its node's address. Raises EnvironmentProblem."""
    if is_local(registry):
        return ""
    address = source_address_for(registry, races=True)
    if isinstance(address, OSError):
        host = urlsplit(registry).hostname
        why = address.strerror or address
        raise EnvironmentProblem(
            f"cannot reach the registry at {host} ({why}): pass --http-addr, or --address"
        )
    return address


def free_port(address: str) -> int:
    """Picks the sidecar's port when no local agent can assign one. Raises EnvironmentProblem."""
    for port in SIDECAR_PORTS:
        with socket.socket(address_family(address)) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, port))
            except OSError:
                continue
        # Reserve the port with a lock, because another Weft command may be choosing one right now.
        if port_lock := lock(name := f"sidecar port {address} {port}"):
            KEPT[name] = port_lock.detach()
            return port
    first = SIDECAR_PORTS[0]
    last = SIDECAR_PORTS[-1]
    raise EnvironmentProblem(f"no port of {address} from {first} to {last} is free for the sidecar")
