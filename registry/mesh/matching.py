"""Converts the matches, edits, hashes and JWT rules of config entries to protobuf messages."""

from collections.abc import Sequence

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.claims import Claim
from weft.proxy_rules.paths import encode_path

from ..config_entries import matching as entries
from ..config_entries.service_defaults import ActiveHealthCheck
from ..config_entries.service_intentions import Permission
from ..config_entries.shadows import covered_jwt_allows

PPM = 10_000  # parts per million in one percent
_BLANKS = " \t"  # stripped from both ends of a header's value (RFC 9110 section 5.5)
PROTOCOLS = {
    "": pb.PROTOCOL_UNSPECIFIED,
    "tcp": pb.PROTOCOL_TCP,
    "http": pb.PROTOCOL_HTTP,
    "http2": pb.PROTOCOL_HTTP2,
    "grpc": pb.PROTOCOL_GRPC,
}


def to_ppm(percent: float) -> int:
    return round(percent * PPM)


def http_match(
    http: entries.HttpRules | None, grpc: entries.GrpcRules | None = None, sources: tuple[str, ...] = ()
) -> pb.HttpMatch | None:
    """Converts match conditions to an HttpMatch. Returns None if there are none, so every request matches."""
    if http is None and grpc is None and not sources:
        return None
    rules = http or entries.HttpRules()
    message = pb.HttpMatch(
        case_insensitive=rules.case_insensitive,
        headers=[_header_match_to_pb(header) for header in rules.headers],
        query=[_query_match_to_pb(parameter) for parameter in rules.query],
        methods=rules.methods,
        grpc_service=grpc.service if grpc else "",
        grpc_method=grpc.method if grpc else "",
        sources=sources,
    )
    for name in ("path_exact", "path_prefix", "path_regex"):
        if value := getattr(rules, name):
            setattr(message, name, value)
    return message


def match_to_pb(match: entries.Match | None) -> pb.HttpMatch | None:
    if match is None:
        return None
    sources = match.sources if isinstance(match, entries.InboundMatch) else ()
    return http_match(match.http, match.grpc, sources)


def _header_match_to_pb(header: entries.HeaderMatch) -> pb.HeaderMatch:
    message = pb.HeaderMatch(name=header.name.lower(), invert=header.invert, ignore_case=header.ignore_case)
    for name in ("present", "exact", "prefix", "suffix", "contains", "regex"):
        if value := getattr(header, name):
            setattr(message, name, value)
    return message


def _query_match_to_pb(parameter: entries.QueryMatch) -> pb.QueryMatch:
    message = pb.QueryMatch(name=parameter.name)
    for name in ("present", "exact", "regex"):
        if value := getattr(parameter, name):
            setattr(message, name, value)
    return message


def edits_to_pb(*edits: entries.HeaderEdits | None) -> pb.HeaderEdits | None:
    """Merges the edits; later edits win. Returns None if there is nothing to edit."""
    message = pb.HeaderEdits()
    for edit in filter(None, edits):
        message.set.update({name.lower(): value.strip(_BLANKS) for name, value in edit.set.items()})
        message.add.update({name.lower(): value.strip(_BLANKS) for name, value in edit.add.items()})
        message.remove.extend(name.lower() for name in edit.remove)
    return message if message.ByteSize() else None


def hash_policy_to_pb(policies: tuple[entries.HashPolicy, ...]) -> pb.HashPolicy | None:
    return pb.HashPolicy(inputs=[_hash_input_to_pb(policy) for policy in policies]) if policies else None


def _hash_input_to_pb(policy: entries.HashPolicy) -> pb.HashPolicy.Input:
    message = pb.HashPolicy.Input(terminal=policy.terminal)
    if policy.source_ip:
        message.source_address = True
    else:
        name = policy.field_value.lower() if policy.field == "header" else policy.field_value
        setattr(message, policy.field, name)
    if policy.cookie:
        message.cookie_generate = True
        message.cookie_ttl_s = -(-policy.cookie.ttl_ms // 1000)
        message.cookie_path = encode_path(policy.cookie.path)
    return message


def jwt_to_pb(jwt: entries.JwtRequirement | None) -> pb.JwtRequirement | None:
    if jwt is None:
        return None
    message = pb.JwtRequirement()
    for provider in jwt.providers:
        claims = [
            Claim(path=claim.path, value=claim.value, word=claim.word, boolean=claim.boolean)
            for claim in provider.claims
        ]
        message.providers.add(name=provider.name, claims=claims)
    return message


def permissions_to_pb(permissions: Sequence[Permission]) -> list[pb.Permission]:
    """Converts an intention's L7 permissions to protobuf messages.

    A deny of GET also covers HEAD, which uses the same handler, unless an allow singles HEAD out.
    """
    messages = [
        pb.Permission(
            allow=permission.action == "allow",
            match=http_match(permission.http, permission.grpc),
            jwt=jwt_to_pb(permission.jwt),
            excepted=[
                place for place, is_narrower in covered_jwt_allows(permissions, at).items() if is_narrower
            ],
        )
        for at, permission in enumerate(permissions)
    ]
    if not any(
        message.allow and "HEAD" in message.match.methods and "GET" not in message.match.methods
        for message in messages
    ):
        for match in (message.match for message in messages if not message.allow):
            if "GET" in match.methods and "HEAD" not in match.methods:
                match.methods.append("HEAD")
    return messages


def health_check_to_pb(check: ActiveHealthCheck | None) -> pb.HealthCheck | None:
    if check is None:
        return None
    message = pb.HealthCheck(
        interval_ms=check.interval_ms,
        timeout_ms=check.timeout_ms,
        unhealthy_threshold=check.unhealthy,
        healthy_threshold=check.healthy,
    )
    if check.grpc:
        message.grpc_service = check.grpc.service
    elif check.http:
        message.http_path = encode_path(check.http.path)
    else:
        message.tcp = True
    return message
