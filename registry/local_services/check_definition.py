"""Reads a health check's definition, as Consul's clients write it."""

from dataclasses import dataclass, replace
from urllib.parse import urlsplit

import orjson

from weft.kernel.addresses import split_host_port
from weft.protocol.check_kinds import ALIAS, DIALLED, POLLED, PROBED, TTL

from ..catalog.tables.checks import (
    CHECK_ARGS_MAX,
    CRITICAL,
    NODE_ALIVE_ID,
    OUTPUT_CHARS_MAX,
    STATUSES,
    Check,
    CheckDefinition,
)
from .errors import InvalidDefinition, Undecodable
from .fields import Fields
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
_IGNORED = ("Token", "Namespace", "Partition", "SessionName", "Shell")  # only a Docker check has a shell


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


def read_check(fields: Fields) -> CheckSpec | None:
    """Parses and validates a check. Returns None if it is empty. Raises Undecodable, InvalidDefinition."""
    for name, message in _UNSUPPORTED.items():
        if fields.raw(name):
            raise InvalidDefinition(f"Invalid check: {message}")
    for name in _IGNORED:
        fields.raw(name)
    definition = _with_one_target(read_definition(fields))
    # Consul knows both spellings: `CheckID` in service definitions, `ID` in check registrations.
    spec = CheckSpec(
        id=fields.text("CheckID") or fields.text("ID"),
        name=fields.text("Name"),
        notes=fields.text("Notes"),
        status=fields.text("Status"),
        service_id=fields.text("ServiceID"),
        type=_infer_type(definition),
        definition=definition,
    )
    if definition == CheckDefinition() and not (spec.id or spec.name or spec.status):
        return None
    fields.reject_unknown()  # runs first, so that a misspelt field is reported as unknown, not as missing
    _validate(spec)
    return spec


def read_definition(fields: Fields) -> CheckDefinition:
    """Reads what a health check probes, and its timing and thresholds, from the check's JSON fields.

    Raises Undecodable, InvalidDefinition.
    """
    targets = {kind.name: fields.text(kind.key) for kind in PROBED}
    with_tls = fields.boolean("H2PingUseTLS", True)  # Consul's default
    settings = CheckDefinition(
        interval_ms=_parse_ms(fields, "Interval"),
        timeout_ms=_parse_ms(fields, "Timeout"),
        ttl_ms=_parse_ms(fields, "TTL"),
        deregister_critical_after_ms=_parse_ms(fields, "DeregisterCriticalServiceAfter"),
        method=fields.text("Method"),
        header_json=_parse_headers(fields),
        body=fields.text("Body"),
        tls_server_name=fields.text("TLSServerName"),
        tls_skip_verify=fields.boolean("TLSSkipVerify"),
        tcp_use_tls=fields.boolean("TCPUseTLS"),
        grpc_use_tls=fields.boolean("GRPCUseTLS"),
        alias_node=fields.text("AliasNode"),
        alias_service=fields.text("AliasService"),
        success_before_passing=_parse_threshold(fields, "SuccessBeforePassing"),
        failures_before_warning=_parse_threshold(fields, "FailuresBeforeWarning"),
        failures_before_critical=_parse_threshold(fields, "FailuresBeforeCritical"),
        h2ping_plaintext=bool(targets["h2ping"]) and not with_tls,
        args=fields.texts("ScriptArgs") or fields.texts("Args"),
        output_bytes_max=_parse_output_size(fields),
        disable_redirects=fields.boolean("DisableRedirects"),
    )
    return settings.with_targets({kind: targets[kind.name] for kind in PROBED})


def _with_one_target(definition: CheckDefinition) -> CheckDefinition:
    return definition.with_targets({kind: "" for kind in DIALLED if kind is not definition.dialled})


def _parse_output_size(fields: Fields) -> int:
    """Reads OutputMaxSize. A size at or above the catalog's limit becomes 0, which means the default."""
    size = fields.integer("OutputMaxSize")
    if size < 0:
        raise InvalidDefinition("Invalid check: OutputMaxSize must not be negative")
    return size if size < OUTPUT_CHARS_MAX else 0


def _parse_ms(fields: Fields, name: str) -> int:
    # Allow a tiny Interval: py-consul users send a bare 10, and Consul accepts it. Config files may not.
    seconds = fields.duration_s(name, may_be_tiny=name == "Interval")
    if not 0 <= seconds <= DURATION_MAX_S:
        raise InvalidDefinition(f"Invalid check: {fields.path(name)} must be between 0s and 720h")
    return max(1, round(seconds * 1000)) if seconds else 0


def _parse_threshold(fields: Fields, name: str) -> int:
    count = fields.integer(name)
    if not 0 <= count <= THRESHOLD_MAX:
        raise InvalidDefinition(f"Invalid check: {fields.path(name)} must be between 0 and {THRESHOLD_MAX}")
    return count


def _parse_headers(fields: Fields) -> bytes:
    pairs = {name: values for name, values in fields.mapping("Header").items() if values is not None}
    if len(pairs) > HEADERS_MAX:
        raise InvalidDefinition(f"Invalid check: {fields.path('Header')} has more than {HEADERS_MAX} names")
    for name, values in pairs.items():
        if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
            raise Undecodable(f"{fields.path('Header')}.{name[:100]} must be a list of strings")
        if any(character in text for text in (name, *values) for character in "\r\n\0"):
            raise InvalidDefinition(f"Invalid check: {fields.path('Header')} must not contain CR, LF or NUL")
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
    return replace(
        definition,
        interval_ms=interval_ms,
        deregister_critical_after_ms=after_ms and max(after_ms, round(DEREGISTER_AFTER_MIN_S * 1000)),
    )
