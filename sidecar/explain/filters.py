"""Says in sentences what a port's and a rule's filters do with one request. Sans-IO."""

from collections.abc import Iterator

from ..config.admission import ExtAuthz
from ..config.ingress import IngressPort, IngressRule, PortTls
from ..config.snapshot import Inbound
from ..policy import cors, grpc_web
from ..policy.ingress_routing import Routed


def describe_ingress(port: IngressPort, routed: Routed) -> Iterator[str]:
    if port.proxy_protocol_from:
        senders = ", ".join(map(str, port.proxy_protocol_from))
        yield f"only {senders} may connect, and a PROXY header names the client"
    if port.server_name:
        yield f"TLS for {port.server_name} passes through unread"
    if port.tls:
        yield from _describe_tls(port.tls)
    if routed.rule:
        yield from _describe_rule(routed.rule.config, routed)


def _describe_tls(tls: PortTls) -> Iterator[str]:
    if tls.certificates:
        yield f"the gateway shows {' or '.join(certificate.name for certificate in tls.certificates)}"
    if tls.client_roots_pem:
        yield f"the client {'may show' if tls.is_client_optional else 'must show'} a certificate"


def _describe_rule(rule: IngressRule, routed: Routed) -> Iterator[str]:
    head = routed.head
    if rule.cors and head.value(cors.ORIGIN):
        yield f"CORS {'allows' if cors.allows_origin(rule.cors, head) else 'does not allow'} this origin"
    elif rule.cors:
        yield f"CORS allows {', '.join(rule.cors.origins)}"
    if rule.grpc_web:
        which = "this request" if grpc_web.detect_dialect(head) else "a request in gRPC-Web"
        yield f"the gateway translates {which} to gRPC"
    yield from map(_describe_authorizer, routed.authorizers)
    if rule.host_rewrite:
        yield f"the host becomes {rule.host_rewrite}"
    if rule.path_rewrite:
        yield f"the path becomes {rule.path_rewrite}"
    if rule.request_bytes_max:
        yield f"a body of more than {rule.request_bytes_max} bytes gets 413, except in gRPC"
    if rule.buffering:
        yield "the gateway buffers request and response, except in gRPC and WebSockets"


def describe_sidecar(inbound: Inbound) -> Iterator[str]:
    if inbound.admission.ext_authz:
        yield _describe_authorizer(inbound.admission.ext_authz)
    if inbound.port:
        yield f"the application takes it on port {inbound.port}, at {inbound.app}"
    if version := inbound.app_policy.proxy_protocol:
        yield f"the connection to the application begins with a PROXY header of version {version}"


def describe_direct_response(routed: Routed) -> str:
    assert routed.answer is not None
    response = routed.answer.respond(routed.head.path)
    location = dict(response.fields).get(b"location", b"").decode()
    what = f"a redirect to {location}" if location else routed.answer.kind.replace("_", " ")
    return f"the gateway itself answers {response.status} ({what})"


def _describe_authorizer(authorizer: ExtAuthz) -> str:
    otherwise = "passes" if authorizer.allows_on_failure else f"gets {authorizer.status_on_error}"
    return (
        f"authorizer {authorizer.upstream} must allow it; "
        f"without an answer in {authorizer.timeout_s:g} s, it {otherwise}"
    )
