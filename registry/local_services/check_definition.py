"""Reads a health check's definition, as Consul's clients write it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any
from urllib.parse import urlsplit

import orjson

from weft.answers.catalog import Probe
from weft.answers.marks import UNLISTED, Reading
from weft.formats.json_body import Undecodable
from weft.formats.json_fields import require_type
from weft.formats.reader import either, seconds
from weft.kernel.addresses import split_host_port
from weft.protocol.check_kinds import ALIAS, DIALLED, POLLED, PROBED, TTL

from ..catalog.rows import with_values
from ..catalog.tables.checks import (
    CHECK_ARGS_MAX,
    CRITICAL,
    NODE_ALIVE_ID,
    OUTPUT_CHARS_MAX,
    STATUSES,
    Check,
    CheckDefinition,
)
from .errors import InvalidDefinition
from .os_service import UNIT

INTERVAL_MIN_S = 0.1  # a shorter interval would only add load
DURATION_MAX_S = 30 * 24 * 3600.0
DEREGISTER_AFTER_MIN_S = 60.0  # as in Consul: a shorter outage must not erase the instance
TIMEOUT_DEFAULT_S = 10.0  # Consul's documented default
HEADERS_MAX = 64
THRESHOLD_MAX = 1000
_METHODS = frozenset(("GET", "HEAD", "POST", "PUT", "OPTIONS", "PATCH", "DELETE"))
ARGUMENT_CHARS_MAX = 8192  # per command-line argument
_UNSUPPORTED = {
    "Script": "Script is not supported, as checks run without a shell; use Args, a program and its arguments",
    "DockerContainerID": "Docker checks are not supported: use HTTP, TCP, GRPC or TTL",
}
_CheckID = Annotated[str, "Two names for the check's id."]
_Program = Annotated[list[str], "A program to run, if scripts are enabled."]


@Reading(ignores=("Token", "Namespace", "Partition", "SessionName", "Shell"))
class CheckDefinitionBody(Probe):
    ID: _CheckID
    CheckID: _CheckID
    Name: str
    Notes: str
    ServiceID: Annotated[str, "The instance. Without one, the check is of the node."]
    Status: Annotated[str, "The first status, `critical` by default."]
    Args: _Program
    ScriptArgs: _Program
    Script: Annotated[Any, UNLISTED]
    DockerContainerID: Annotated[Any, UNLISTED]


@dataclass(frozen=True, slots=True)
class CheckSpec:
    """A check as the client defined it. An empty `id`, `name` or `status` gets its default later."""

    id: str
    name: str
    notes: str
    status: str
    service_id: str
    type: str
    definition: CheckDefinition

    def to_check(self, node: str, service_id: str, default_id: str, default_name: str) -> Check:
        return Check(
            node=node,
            id=self.id or default_id,
            name=self.name or default_name,
            status=self.status or CRITICAL,
            notes=self.notes,
            service_id=service_id,
            type=self.type,
            definition=self.definition,
        )


def to_check_spec(body: CheckDefinitionBody, prefix: str = "") -> CheckSpec | None:
    """Validates a check, whose fields' paths begin with `prefix`. Returns None if it is empty.

    Raises Undecodable, InvalidDefinition.
    """
    for name, message in _UNSUPPORTED.items():
        if body.get(name):
            raise InvalidDefinition(f"Invalid check: {message}")
    args = tuple(either(body, "ScriptArgs", "Args", prefix))
    definition = _with_one_target(to_definition(body, prefix, args))
    spec = CheckSpec(
        id=either(body, "CheckID", "ID", prefix),
        name=body["Name"],
        notes=body["Notes"],
        status=body["Status"],
        service_id=body["ServiceID"],
        type=_infer_type(definition),
        definition=definition,
    )
    if definition == CheckDefinition() and not (spec.id or spec.name or spec.status):
        return None
    _validate(spec)
    return spec


def to_definition(body: Probe, prefix: str, args: tuple[str, ...] = ()) -> CheckDefinition:
    """Returns what a check probes, and its timing and thresholds. Raises Undecodable, InvalidDefinition."""
    targets: dict[str, Any] = {kind.name: body.get(kind.key, "") for kind in PROBED}
    return CheckDefinition(
        **targets,
        interval_ms=_milliseconds(body, "Interval", prefix),
        timeout_ms=_milliseconds(body, "Timeout", prefix),
        ttl_ms=_milliseconds(body, "TTL", prefix),
        deregister_critical_after_ms=_milliseconds(body, "DeregisterCriticalServiceAfter", prefix),
        method=body.get("Method", ""),
        header_json=_header_json(body.get("Header"), f"{prefix}Header"),
        body=body.get("Body", ""),
        tls_server_name=body.get("TLSServerName", ""),
        tls_skip_verify=body.get("TLSSkipVerify", False),
        tcp_use_tls=body.get("TCPUseTLS", False),
        grpc_use_tls=body.get("GRPCUseTLS", False),
        alias_node=body.get("AliasNode", ""),
        alias_service=body.get("AliasService", ""),
        success_before_passing=_threshold(body, "SuccessBeforePassing", prefix),
        failures_before_warning=_threshold(body, "FailuresBeforeWarning", prefix),
        failures_before_critical=_threshold(body, "FailuresBeforeCritical", prefix),
        h2ping_plaintext=bool(body.get("H2PING")) and not body.get("H2PingUseTLS", True),  # Consul's default
        args=args,
        output_bytes_max=_output_size(body.get("OutputMaxSize", 0)),
        disable_redirects=body.get("DisableRedirects", False),
    )


def _with_one_target(definition: CheckDefinition) -> CheckDefinition:
    dialled = definition.dialled
    return definition.with_targets({kind: "" for kind in DIALLED if kind is not dialled})


def _output_size(size: int) -> int:
    """A size at or above the catalog's limit becomes 0, which means the default."""
    if size < 0:
        raise InvalidDefinition("Invalid check: OutputMaxSize must not be negative")
    return size if size < OUTPUT_CHARS_MAX else 0


def _milliseconds(body: Mapping[str, Any], name: str, prefix: str) -> int:
    duration_s = seconds(body.get(name))
    if not 0 <= duration_s <= DURATION_MAX_S:
        raise InvalidDefinition(f"Invalid check: {prefix}{name} must be between 0s and 720h")
    return max(1, round(duration_s * 1000)) if duration_s else 0


def _threshold(body: Mapping[str, Any], name: str, prefix: str) -> int:
    count: int = body.get(name, 0)
    if not 0 <= count <= THRESHOLD_MAX:
        raise InvalidDefinition(f"Invalid check: {prefix}{name} must be between 0 and {THRESHOLD_MAX}")
    return count


def _header_json(sent: object, path: str) -> bytes:
    headers = require_type(sent, dict, Undecodable, path)
    pairs = {name: values for name, values in headers.items() if values is not None}
    if len(pairs) > HEADERS_MAX:
        raise InvalidDefinition(f"Invalid check: {path} has more than {HEADERS_MAX} names")
    for name, values in pairs.items():
        if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
            raise Undecodable(f"{path}.{name[:100]} must be a list of strings")
        if any(character in text for text in (name, *values) for character in "\r\n\0"):
            raise InvalidDefinition(f"Invalid check: {path} must not contain CR, LF or NUL")
    return orjson.dumps(pairs, option=orjson.OPT_SORT_KEYS) if pairs else b""


def _infer_type(definition: CheckDefinition) -> str:
    chosen = definition.types
    if TTL in chosen and definition.interval_ms:
        raise InvalidDefinition("Invalid check: Interval and TTL cannot both be specified")
    if ALIAS in chosen and TTL in chosen:
        raise InvalidDefinition("Invalid check: TTL must not be set for Alias checks")
    if len(chosen) > 1:
        raise InvalidDefinition(f"Invalid check: a check must be of one kind, not {' and '.join(chosen)}")
    return chosen[0] if chosen else ""


def _validate(spec: CheckSpec) -> None:
    definition = spec.definition
    if spec.id == NODE_ALIVE_ID:
        raise InvalidDefinition(f'Invalid check: CheckID "{NODE_ALIVE_ID}" is reserved for the node')
    if spec.status and spec.status not in STATUSES:
        raise InvalidDefinition("Status for checks must be 'passing', 'warning' or 'critical'")
    if spec.type in POLLED and not definition.interval_ms:
        raise InvalidDefinition(
            "Invalid check: Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks"
        )
    if spec.type == ALIAS and definition.interval_ms:
        raise InvalidDefinition("Invalid check: Interval cannot be set for Alias checks")
    if not spec.type:
        raise InvalidDefinition("Invalid check: TTL must be > 0 for TTL checks")
    if definition.failures_before_warning > definition.failures_before_critical:
        raise InvalidDefinition(
            "Invalid check: FailuresBeforeWarning can't be higher than FailuresBeforeCritical"
        )
    _validate_target(definition)


def _validate_target(definition: CheckDefinition) -> None:
    if definition.http:
        _validate_url(definition.http)
    if definition.method and definition.method.upper() not in _METHODS:
        raise InvalidDefinition(f"Invalid check: Method must be one of {', '.join(sorted(_METHODS))}")
    if definition.os_service and not UNIT.fullmatch(definition.os_service):
        raise InvalidDefinition("Invalid check: OSService must be the name of a systemd unit")
    if definition.args:
        _validate_args(definition.args)
    for kind in DIALLED:
        if host_port := kind.host_port(definition.target(kind)):
            try:
                split_host_port(host_port)
            except ValueError:
                raise InvalidDefinition(f"Invalid check: {kind.key} must be host:port") from None


def _validate_args(args: tuple[str, ...]) -> None:
    if not args[0]:
        raise InvalidDefinition("Invalid check: Args must begin with a program")
    if len(args) > CHECK_ARGS_MAX:
        raise InvalidDefinition(f"Invalid check: Args has more than {CHECK_ARGS_MAX} items")
    if any(len(word) > ARGUMENT_CHARS_MAX or "\0" in word for word in args):
        raise InvalidDefinition(
            f"Invalid check: an item of Args is longer than {ARGUMENT_CHARS_MAX} characters or contains NUL"
        )


def _validate_url(url: str) -> None:
    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and bool(parts.hostname or parts.port) and parts.port != 0
    except ValueError:
        valid = False
    if not valid:
        raise InvalidDefinition("Invalid check: HTTP must be an http:// or https:// URL")


def clamp_durations(definition: CheckDefinition) -> CheckDefinition:
    """Lengthens durations that are below their minimum, as Consul does."""
    interval_ms = definition.interval_ms and max(definition.interval_ms, round(INTERVAL_MIN_S * 1000))
    after_ms = definition.deregister_critical_after_ms
    return with_values(
        definition,
        interval_ms=interval_ms,
        deregister_critical_after_ms=after_ms and max(after_ms, round(DEREGISTER_AFTER_MIN_S * 1000)),
    )
