"""Asks an external authoriser about a request, and reads its verdict, by Envoy's two protocols. Sans-IO.

HTTP: the authoriser gets the request without its body, and 200 allows. gRPC: `Authorization.Check`.
Envoy's messages load only when a gRPC authoriser is asked.
"""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote_plus

from google.protobuf.message import DecodeError

from weft.proxy_rules.headers import PROTO
from weft.proxy_rules.paths import AUTHORIZER_PAGES
from weft.proxy_rules.routes import FIXED_HEADERS

from ..config.admission import ExtAuthz
from ..h2.block import Block, Field, Head, NeverIndexed
from ..h2.errors import StreamFault
from ..h2.fields import request_head, trailers_head
from .grpc_web import GRPC
from .header_edits import with_path, without_names
from .local_replies import Response
from .response_filter import ResponseEdit, edit_extra

if TYPE_CHECKING:
    from weft.pb.vendor.envoy.v3.auth_pb2 import OkHttpResponse
    from weft.pb.vendor.envoy.v3.core_pb2 import HeaderValueOption

BODY_BYTES_MAX = 64 * 1024  # of the authoriser's response; a sign-in page fits
CHECK = b"/envoy.service.auth.v3.Authorization/Check"
_FIXED = frozenset(map(str.encode, FIXED_HEADERS)) | {b"x-weft-reason", b"x-weft-status", b"trailer"}
_FOLDED = bytes.maketrans(b"_.", b"--")
_is_page = re.compile(AUTHORIZER_PAGES.encode()).fullmatch
_AWAY_FROM_PAGES = b"/weft-check"


class Party(NamedTuple):
    """The source or the destination of a request, as it is described to an external authoriser."""

    address: str
    port: int
    principal: str = ""


class CheckInput(NamedTuple):
    head: Head  # with all fields, and the whole normalised path
    source: Party
    destination: Party
    protocol: str
    unix_s: float


def normalize_name(name: bytes) -> bytes:
    return name.translate(_FOLDED)


class Allowed(NamedTuple):
    """The verdict that the external authorisers `by` allow a request, and their edits to it and its response.

    The request loses the headers named in `dropped`, and gains `fields`.
    """

    by: tuple[ExtAuthz, ...]
    dropped: frozenset[bytes]
    fields: tuple[Field, ...] = ()
    target: tuple[Field, ...] = ()  # a new :authority or :path
    response: tuple[ResponseEdit, ...] = ()

    def drops_header(self, name: bytes) -> bool:
        return normalize_name(name) in self.dropped

    def filter_headers(self, fields: Iterable[Field]) -> tuple[Field, ...]:
        return tuple(field for field in fields if not self.drops_header(field[0]))

    def with_headers(self, fields: Iterable[Field]) -> tuple[Field, ...]:
        return *self.filter_headers(fields), *map(NeverIndexed, self.fields)

    def with_target(self, fields: tuple[Field, ...]) -> tuple[Field, ...]:
        if not (new := dict(self.target)):
            return fields
        replaced = {*new, b"host"} if b":authority" in new else new
        return *new.items(), *without_names(fields, replaced)

    def apply_to_block(self, block: Block) -> Block:
        """Returns the request with the authorisers' header edits applied to its per-request fields.

        The `Head` is unchanged, so the routing decision that it caches stays usable.
        """
        return Block(block.head, edit_extra(block.extra, self.drops_header, self.fields))

    def merge(self, later: Allowed) -> Allowed:
        fields = later.filter_headers(self.fields) + later.fields
        return Allowed(self.by + later.by, self.dropped | later.dropped, fields, self.target + later.target)


UNCHECKED = Allowed((), frozenset())


class Failed(NamedTuple):
    """The result of an authorisation check that gave no verdict.

    Only an outage may fail open, because a client may be able to provoke any other failure.
    """

    problem: str
    is_outage: bool = False


CheckResult = Allowed | Response | Failed
"""A Response is a denial, which the client gets."""


def make_allowed(check: ExtAuthz, fields: tuple[Field, ...] = (), removed: Iterable[bytes] = ()) -> Allowed:
    names = {*check.vouched, *(name for name, _ in fields), *removed}
    return Allowed(
        (check,), frozenset(normalize_name(name) for name in names if name[:1] != b":") - _FIXED, fields
    )


def second_check(check: ExtAuthz, request: CheckInput, result: CheckResult) -> CheckInput | None:
    """Returns the request to ask about instead, if the allow may be only a page of the authoriser.

    A plain GET or HEAD needs none, because load balancers and crawlers ask the application for such pages.
    """
    head = request.head
    path, has_query, _ = head.path.partition(b"?")
    if check.is_grpc or check.path_prefix or not isinstance(result, Allowed) or result.fields:
        return None
    is_plain_read = head.method in (b"GET", b"HEAD") and not (has_query or head.protocol)
    if is_plain_read or not _is_page(path):
        return None
    return request._replace(head=request_head(with_path(head.fields, _AWAY_FROM_PAGES + head.path)))


def build_request(check: ExtAuthz, request: CheckInput, service: bytes) -> tuple[Head, bytes]:
    head = request.head
    if check.is_grpc:
        message = _encode_check_request(check, request)
        fields = (*_pseudo_headers(b"POST", service, CHECK), (b"content-type", GRPC), (b"te", b"trailers"))
        return request_head(fields), b"\0" + len(message).to_bytes(4, "big") + message
    sent = (field for field in head.fields if field[0] in check.sent)
    pseudo = _pseudo_headers(head.method, head.authority or service, check.path_prefix + head.path)
    return request_head((*pseudo, *sent, (b"content-length", b"0"))), b""


def _pseudo_headers(method: bytes, authority: bytes, path: bytes) -> tuple[Field, ...]:
    return (b":method", method), (b":scheme", b"http"), (b":authority", authority), (b":path", path)


def _encode_check_request(check: ExtAuthz, request: CheckInput) -> bytes:
    from weft.pb.vendor.envoy.v3.auth_pb2 import CheckRequest

    message = CheckRequest()
    head = request.head
    facts = message.attributes
    http = message.attributes.request.http
    for peer, party in ((facts.source, request.source), (facts.destination, request.destination)):
        at = peer.address.socket_address
        at.address, at.port_value, peer.principal = party
    facts.context_extensions.update(check.context)
    facts.request.time.FromMicroseconds(int(request.unix_s * 1e6))
    values: dict[bytes, list[bytes]] = {}
    for name, value in head.fields:
        values.setdefault(name, []).append(value)
    values[b":method"] = [head.method]
    values[b":authority"] = [head.authority]
    for name, own in values.items():
        # Protobuf refuses text that is not UTF-8, and a client must not be able to make a check fail.
        http.headers[name.decode()] = _joined(name, own).decode(errors="replace")
    http.method, http.host, http.path = (http.headers[name] for name in (":method", ":authority", ":path"))
    http.scheme = http.headers.get(PROTO.decode(), "http")
    http.size = min(head.content_length, 2**63 - 1)
    http.protocol = request.protocol
    return message.SerializeToString()


def _joined(name: bytes, values: Iterable[bytes]) -> bytes:
    return (b"; " if name == b"cookie" else b",").join(values)


def parse_http_response(check: ExtAuthz, status: int, fields: Iterable[Field], body: bytes) -> CheckResult:
    passed = tuple(field for field in fields if field[0][:1] != b":" and field[0] not in _FIXED)
    if status >= 500:
        return Failed(f"it answered {status}", is_outage=True)
    if status == 200:
        cookies = tuple(
            ResponseEdit(field) for field in passed if field[0] == b"set-cookie"
        )  # a refreshed session
        vouched = tuple(field for field in passed if field[0] in check.vouched)
        return make_allowed(check, vouched)._replace(response=cookies)
    if status < 300:  # the client must not take a denial for a success
        return Failed(f"it answered {status}, and only 200 allows")
    if len(body) > BODY_BYTES_MAX:
        return Response(status, tuple(field for field in passed if not field[0].startswith(b"content-")))
    return Response(status, passed, body)


def parse_grpc_response(check: ExtAuthz, asked: Head, body: bytes) -> CheckResult:
    from weft.pb.vendor.envoy.v3.auth_pb2 import CheckResponse

    if len(body) > BODY_BYTES_MAX or body[:5] != b"\0" + max(0, len(body) - 5).to_bytes(4, "big"):
        return Failed(f"its response is not one uncompressed message of up to {BODY_BYTES_MAX} bytes")
    try:
        message = CheckResponse.FromString(body[5:])
        denied = message.denied_response
        ok = message.ok_response
        if message.HasField("error_response"):
            return Failed("it answered with error_response", is_outage=True)
        if message.status.code or message.HasField("denied_response"):
            status = denied.status.code if 200 <= denied.status.code < 600 else 403
            return Response(status, _valid_headers(map(_parse_header, denied.headers)), denied.body.encode())
        return _parse_ok_response(check, asked, ok)
    except DecodeError, StreamFault:
        return Failed("its response is malformed")


def _parse_ok_response(check: ExtAuthz, asked: Head, ok: OkHttpResponse) -> Allowed:
    """Converts a gRPC authoriser's OK response into edits of the request `asked` and of its response.

    It follows Envoy's order: set, append and remove headers, then edit the query. Raises StreamFault if an
    edit is invalid.
    """
    values = dict(_parse_header(option) for option in ok.headers if not option.append.value)
    for name, value in (_parse_header(option) for option in ok.headers if option.append.value):
        old = [values[name]] if name in values else [own for key, own in asked.fields if key == name]
        if old:
            values[name] = _joined(name, (*old, value))
    target = {
        pseudo_header: values.pop(pseudo_header)
        for pseudo_header in (b":authority", b":path")
        if pseudo_header in values
    }
    if b"host" in values:
        target[b":authority"] = values[b"host"]
    if ok.query_parameters_to_set or ok.query_parameters_to_remove:
        target[b":path"] = _edit_query(target.get(b":path", asked.path), ok)
    removed = {header_name.lower().encode() for header_name in ok.headers_to_remove}
    kept = _valid_headers(without_names(values.items(), removed))
    verdict = make_allowed(check, kept, removed)
    response = (
        _response_edit(option, field)
        for option in ok.response_headers_to_add
        for field in _valid_headers([_parse_header(option)])
    )
    verdict = verdict._replace(target=tuple(target.items()), response=tuple(response))
    if target:
        request_head(verdict.with_target(asked.fields))  # validates it
    return verdict


def _edit_query(target: bytes, ok: OkHttpResponse) -> bytes:
    """Returns the `:path` value `target` with the query parameters that the authoriser sets and removes.

    Names are compared unescaped, so that a client cannot keep its own parameter by escaping the name.
    """
    path, _, query = target.partition(b"?")
    removed = set(ok.query_parameters_to_remove)
    new = {
        parameter.key: parameter.value
        for parameter in ok.query_parameters_to_set
        if parameter.key not in removed
    }
    names = set(map(unquote_plus, (*new, *removed)))
    kept = [
        parameter
        for parameter in query.split(b"&")
        if parameter and unquote_plus(parameter.partition(b"=")[0].decode("latin-1")) not in names
    ]
    kept += (f"{name}={value.replace('&', '%26')}".encode() for name, value in new.items())
    return b"?".join((path, b"&".join(kept))) if kept else path


def _response_edit(option: HeaderValueOption, field: Field) -> ResponseEdit:
    if option.HasField("append"):
        return ResponseEdit(field, replaces=not option.append.value)
    replaces = option.append_action in (option.OVERWRITE_IF_EXISTS_OR_ADD, option.OVERWRITE_IF_EXISTS)
    return ResponseEdit(
        field,
        replaces,
        {option.ADD_IF_ABSENT: False, option.OVERWRITE_IF_EXISTS: True}.get(option.append_action),
    )


def _parse_header(option: HeaderValueOption) -> Field:
    return option.header.key.lower().encode(), (
        option.header.raw_value or option.header.value.encode()
    ).strip()


def _valid_headers(fields: Iterable[Field]) -> tuple[Field, ...]:
    """Returns an authoriser's `fields` without those that it may not set.

    Raises StreamFault for a field that cannot be sent.
    """
    return trailers_head(without_names(fields, _FIXED)).fields
