"""The pages of the admin port."""

import hashlib
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from http import HTTPStatus
from typing import Any

from weft.protocol.readiness import APP_BUSY, CERTIFICATE_EXPIRED, PLAINTEXT_PORTS, not_ready_fields
from weft.telemetry.exposition import negotiate
from weft.telemetry.logs import REDACTED

from ..config.snapshot import Snapshot, Target, Upstream
from ..config.traffic import HeaderEdits, HttpMatch
from ..lifecycle.serving import Serving, status_of
from ..lifecycle.sockets import Sockets
from ..policy.match import redact_values
from ..telemetry.prometheus import Exposition
from ..telemetry.stats import Telemetry
from .server import Headers, Page, json_page


class Pages:
    """`/ready`, `/metrics` and `/config` of one sidecar. `draining` is set when it stops."""

    def __init__(self, instance_key: str, serving: Serving, telemetry: Telemetry, sockets: Sockets) -> None:
        self._instance_key = instance_key
        self._sockets = sockets
        self._serving = serving
        self._telemetry = telemetry
        self._exposition = Exposition(telemetry)
        self.draining = False

    def ready(self, _headers: Headers) -> Page:
        """Answers 200 while the sidecar serves, even without a registry. Otherwise 503 with a reason."""
        body = self.readiness()
        return json_page(body, HTTPStatus.OK if body["ready"] else HTTPStatus.SERVICE_UNAVAILABLE)

    def readiness(self) -> dict[str, Any]:
        missing = self._not_ready_reason()
        body = {"ready": not missing, **not_ready_fields(missing), "instance": self._instance_key}
        body[APP_BUSY] = bool(self._telemetry.sees_app_busy)
        if ports := self._plaintext_ports():
            body[PLAINTEXT_PORTS] = ports
        return body | {"registry_connected": self._telemetry.registry_connected}

    def _plaintext_ports(self) -> list[dict[str, object]]:
        snapshot = self._serving.snapshot
        ports = (snapshot.inbound, *snapshot.inbound.other_ports.values()) if snapshot else ()
        addresses = (port.plaintext for port in ports if port.plaintext)
        return [{"host": at.host, "port": at.port, "open": self._sockets.holds(at)} for at in addresses]

    async def metrics(self, headers: Headers) -> Page:
        if self._serving.switch is not None:
            await self._serving.switch.refresh_counters()
        form = negotiate(headers.get("accept", ""))
        gzip = "gzip" in headers.get("accept-encoding", "")
        return Page(HTTPStatus.OK, form.value, await self._exposition.render(form, gzip=gzip), gzip)

    async def scrape(self, accept: str) -> bytes:
        """Returns the gzipped `/metrics` page for a scrape by the registry."""
        return (await self.metrics({"accept": accept, "accept-encoding": "gzip"})).body

    async def config(self, _headers: Headers) -> Page:
        serving = self._serving
        return json_page(
            {
                "instance": self._instance_key,
                "registry_connected": self._telemetry.registry_connected,
                "version": self._telemetry.config_version,
                "certificate": _certificate_json(serving),
                "snapshot": _snapshot_json(serving.snapshot) if serving.snapshot else None,
                "switch": await status_of(serving.switch) if serving.switch else None,
            }
        )

    def _not_ready_reason(self) -> str:
        if self.draining:
            return "draining"
        if not self._serving.started.is_set():
            return "waiting for the registry" if self._serving.svid is None else "waiting for configuration"
        if not self._serving.has_valid_certificate():
            return CERTIFICATE_EXPIRED
        return self._serving.switch.unhealthy_reason() if self._serving.switch is not None else ""


def _certificate_json(serving: Serving) -> dict[str, Any] | None:
    svid = serving.svid
    if svid is None:
        return None
    return {"spiffe_id": svid.identity.uri, "not_after": svid.not_after, "renew_at": svid.renew_at}


def _snapshot_json(snapshot: Snapshot) -> dict[str, Any]:
    inbound = snapshot.inbound
    return {
        "index": snapshot.index,
        "identity": snapshot.identity.uri,
        "inbound": {
            "listen": str(inbound.listen),
            "app": str(inbound.app),
            "dialed_directly": inbound.app_policy.dialed_directly,
            "default_allow": inbound.default_allow,
            "rules": [_to_json(rule) for rule in inbound.rules],
        },
        "upstreams": {name: _upstream_json(upstream) for name, upstream in snapshot.upstreams.items()},
        "targets": {name: _target_json(target) for name, target in snapshot.targets.items()},
        "bundles": {
            domain: [hashlib.sha256(root).hexdigest() for root in roots]
            for domain, roots in snapshot.bundles.items()
        },
        "peers": _to_json(snapshot.peers),
        "revoked": sorted(f"{domain} {serial:x}" for domain, serial in snapshot.revoked),
    }


def _upstream_json(upstream: Upstream) -> dict[str, Any]:
    return {
        "listen": str(upstream.listen),
        "original_destinations": upstream.original_destinations,
        "protocol": upstream.protocol.value,
        "default_target": upstream.default_target,
        "routes": [_to_json(route) for route in upstream.routes],
    }


def _target_json(target: Target) -> dict[str, Any]:
    shown: dict[str, Any] = _to_json(target)
    instances = [_to_json(instance) | {"address": str(instance.address)} for instance in target.instances]
    gateways = [{"address": str(gateway.address), "healthy": gateway.healthy} for gateway in target.gateways]
    return shown | {"spiffe_id": target.spiffe_id.uri, "instances": instances, "gateways": gateways}


def _to_json(value: Any) -> Any:
    if isinstance(value, HeaderEdits):  # a value may be a password
        hidden = {kind: [(name, REDACTED) for name, _ in getattr(value, kind)] for kind in ("set", "add")}
        return {**hidden, "remove": value.remove}
    if isinstance(value, HttpMatch):
        value = redact_values(value, REDACTED)
    if is_dataclass(value):
        return {field.name: _to_json(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Mapping):
        return {str(key): _to_json(item) for key, item in value.items()}
    if isinstance(value, tuple | list | frozenset | set):
        return [_to_json(item) for item in value]
    return value
