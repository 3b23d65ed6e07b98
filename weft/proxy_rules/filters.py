"""Validation of authorisers, and of the answers that a gateway gives itself. Each check raises Unusable."""

from collections.abc import Iterable, Iterator

from weft.pb.mesh.v1 import mesh_pb2 as pb

from . import values
from .headers import CREDENTIALS, FORWARDED
from .routes import TERMS_MAX, check_editable, check_rewrite
from .values import DAY_MS, PORT_MAX, check_count, check_max, require

_ERRORS = {*range(400, 432), *range(500, 512)} - {418, 419, 420, 425, 427, 430, 509}  # those that Envoy knows


def check_ext_authz(authorizer: pb.ExtAuthz) -> None:
    values.check_name("an authorizer", authorizer.upstream)
    check_rewrite(authorizer.path_prefix)
    require(0 < authorizer.timeout_ms <= DAY_MS, "an authorizer's timeout must be between 1ms and 24h")
    require(
        authorizer.status_on_error in _ERRORS,
        f"{authorizer.status_on_error} is not a known error status; use 403 or 503",
    )
    check_count("vouched headers", authorizer.vouched_headers, TERMS_MAX)
    for name in (*authorizer.allowed_headers, *authorizer.vouched_headers):
        check_editable(name)
        require("*" not in name, f"{name!r}: wildcards are not allowed; name each header")
    for name in authorizer.vouched_headers:
        require(name.encode() not in {*FORWARDED, b"content-type"}, f"an authorizer may not set {name!r}")


def authorizers_of(intentions: pb.Intentions) -> set[str]:
    """Returns the names of the upstreams that are a sidecar's external authorisers. They need no listener."""
    return {authorizer.upstream for authorizer in (intentions.ext_authz, *intentions.all_ext_authz)} - {""}


def authorizer_headers(intentions: pb.Intentions) -> frozenset[bytes]:
    """Returns the headers that only an external authoriser may set, which a sidecar drops from each request.

    `authorization` and `cookie` are never among them.
    """
    checks = intentions.ext_authz, *intentions.all_ext_authz
    return frozenset(name.encode() for check in checks for name in check.vouched_headers) - CREDENTIALS


def check_filters(rule: pb.Ingress.Rule) -> None:
    if rule.HasField("ext_authz"):
        check_ext_authz(rule.ext_authz)
    if kind := rule.WhichOneof("answer"):
        require(200 <= getattr(rule, kind).status < 600, "the response status must be from 200 to 599")
    redirect = rule.redirect
    cors = rule.cors
    check_max(redirect, port=PORT_MAX)
    check_rewrite(redirect.prefix)
    check_rewrite(rule.path_rewrite)
    _check_ascii_words("a host rewrite", (rule.host_rewrite,))
    _check_ascii_words("a redirect", (redirect.scheme, redirect.host, redirect.path, redirect.query))
    _check_ascii_words("a CORS setting", (*cors.origins, *cors.methods, *cors.headers, *cors.exposed_headers))
    values.check_ascii("a content type", rule.direct_response.content_type)


def _check_ascii_words(what: str, words: Iterable[str]) -> None:
    for word in words:
        values.check_ascii(what, word, without=" ")


def rules_of(port: pb.Ingress.Port) -> Iterator[pb.Ingress.Rule]:
    return (rule for listener in port.listeners for rule in listener.rules)


def needs_inbound_filters(proxy: pb.Proxy, intentions: pb.Intentions) -> bool:
    """Whether the default port has an authoriser, drops an authoriser's headers, or sends a PROXY header."""
    return bool(proxy.proxy_protocol or authorizer_headers(intentions)) or intentions.HasField("ext_authz")


def has_l7_rules(intentions: pb.Intentions) -> bool:
    """Whether the intentions have permissions, a JWT requirement or an external authoriser.

    These need to read requests, so the port then accepts no TCP stream.
    """
    for_all = intentions.HasField("jwt") or intentions.HasField("ext_authz")
    return for_all or any(rule.permissions or rule.HasField("jwt") for rule in intentions.rules)
