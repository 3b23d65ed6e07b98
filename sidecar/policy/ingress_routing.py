"""Routes a request at an ingress gateway: finds the rule, checks tokens, and edits the head. Sans-IO."""

import re
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from weft.guards.kinds import Authorizer, Guards, client_cert_guards
from weft.proxy_rules.headers import (
    CLIENT_CERT_FIELDS,
    PROTO,
    REBASING,
    gateway_only_headers,
    header_spellings,
)
from weft.proxy_rules.hosts import HostTable
from weft.proxy_rules.matches import TextKind

from ..config.admission import Admission, ExtAuthz
from ..config.ingress import DirectResponse, IngressListener, IngressPort, IngressRule, Inherited, Redirect
from ..config.traffic import HeaderEdits, Route, Split, Upstream
from ..errors import AmbiguousRequest, NoRoute, RequestRefused
from ..h2.block import Field, Head
from ..h2.fields import request_head
from ..h2.placement import WHOLE_PATH, path_prefix_key, path_prefix_keys
from . import cors, direct_responses, grpc_web
from .admit import depends_on_path
from .decisions import RequestValues
from .ext_authz import Allowed
from .forwarded import Client
from .header_edits import make_editor, undone_by, with_path, without_names
from .ingress_guards import authorizer_settings, evaluate_guards, hides_path, loose_matchers, pre_auth_matcher
from .ingress_hiding import HIDDEN, HiddenPaths
from .ingress_rewrites import RewriteGuards
from .local_replies import LOCAL_REPLIES, LocalReply
from .match import Matcher, matcher_inputs
from .multi_value import OnAmbiguity
from .normalize import normalize_head, path_variants
from .paths import AmbiguousPath, refuse_hidden_segment, slash_variants
from .permissions import Verifiers, matches_on_path
from .routing import LEAVES_PREFIX, RouteRule

_Matches = Callable[[Matcher, Head], bool]
# Matches a host name or IP address with an optional port. Anything else is refused as ambiguous.
_AUTHORITY = re.compile(rb"([a-z0-9._-]{0,254}|\[[0-9a-f:.]{2,45}\])(?::([0-9]{0,5}))?").fullmatch


def build_sni_table[T](sharing: Sequence[tuple[IngressPort, T]]) -> HostTable[T]:
    """Builds the table that picks by SNI among the ingress ports that share one port number.

    A port that terminates TLS also gets the server names that match no port.
    """
    others = next(({"*": value} for port, value in sharing if not port.server_name), {})
    return HostTable(
        others | {port.server_name or at.host: value for port, value in sharing for at in port.listeners}
    )


def host_of(head: Head) -> str | None:
    """Returns the host in lower case, without port and final dot, or None if it is malformed."""
    match = _AUTHORITY((head.authority or head.value(b"host") or b"").lower())
    return match[1].decode().rstrip(".") if match else None


def _request_origin(head: Head, client: tuple[Field, ...]) -> direct_responses.Site:
    match = _AUTHORITY(head.authority.lower())
    # In a chain of proxies, the first has met the client. Some write "wss" for a WebSocket.
    first = next((value for name, value in client if name == PROTO), b"").partition(b",")[0]
    scheme = "https" if first.strip().lower() in (b"https", b"wss") else "http"
    return direct_responses.Site(scheme, host_of(head) or "", int(match[2] or 0) if match else 0)


class HostRule(RouteRule):
    """An ingress rule prepared for matching, with each split's header editor.

    `reads` lists the parts of a request that the rule reads. Those in `in_head` must be in the cached `Head`,
    while the others may be among the per-request values.
    """

    __slots__ = (
        "blocks_path",
        "config",
        "editors",
        "in_head",
        "keeps_slashes",
        "loose_matchers",
        "pre_auth_matcher",
    )

    def __init__(self, config: IngressRule) -> None:
        route = config.route
        super().__init__(route)
        self.editors = [make_editor(route.request_headers, split.request_headers) for split in self.splits]
        self.in_head = frozenset[bytes]().union(*(editor.names for editor in self.editors if editor))
        self.keeps_slashes = config.keep_slashes
        self.config = config
        if config.cors:
            self.in_head |= cors.READS
        if config.grpc_web:
            self.in_head |= grpc_web.READS
        self.blocks_path = hides_path(config)
        self.loose_matchers = loose_matchers(self.match) if config.guards or self.blocks_path else []
        self.reads |= matcher_inputs(self.loose_matchers) | self.in_head
        self.pre_auth_matcher = pre_auth_matcher(self.match, config.guards)
        if config.guards or config.answer:
            # A duplicate header must not let a request skip this rule and match an unguarded one.
            self.matcher = Matcher(route.match, OnAmbiguity.HOLDS)


class Routed(NamedTuple):
    head: Head  # normalised, and without what a client may not claim
    rule: HostRule | None = None
    refusal: LocalReply | None = None
    onward: Sequence[Head] = ()  # the edited head for each split
    authorizers: Sequence[ExtAuthz] = ()  # each must allow the request
    answer: direct_responses.Answer | None = None  # the gateway's own, in place of `onward`
    rewritten: Sequence[tuple[ExtAuthz, Head]] = ()  # the authorisers that guard a rewritten path, with that


class _VirtualHost(NamedTuple):
    listener: str  # the host pattern of the listener that it belongs to
    pattern: str
    rules: list[HostRule]
    strict: bool  # refuse ambiguous paths, because a route, rate limit or fault depends on the path
    dropped: frozenset[bytes]  # the headers that a client may not send

    def match_index(self, head: Head, matches: _Matches) -> int:
        return next(
            (at for at, rule in enumerate(self.rules) if matches(rule.matcher, head)), len(self.rules)
        )

    def choose_rule(
        self, head: Head, matches: _Matches, *, is_checked: bool
    ) -> tuple[HostRule | None, Guards]:
        """Returns the request's rule, or None, and the access conditions (guards) that it must pass.

        The guards come from every rule that matches the request as an application might interpret it, such as
        without path parameters or in another case.
        """
        taking = list[HostRule]()
        alike = list[HostRule]()
        for head_variant in path_variants(head):
            at = self.match_index(head_variant, matches)
            if at == len(self.rules) and not is_checked:
                waiting = (
                    at
                    for at, candidate in enumerate(self.rules)
                    if candidate.pre_auth_matcher and matches(candidate.pre_auth_matcher, head_variant)
                )
                at = next(waiting, at)
            if at == len(self.rules):
                return None, ()
            taking.append(self.rules[at])
            alike += (
                earlier_rule
                for earlier_rule in self.rules[:at]
                if any(matches(own, head_variant) for own in earlier_rule.loose_matchers)
            )
        # A fixed answer may hide a path, so it takes all readings.
        fixed = (candidate for candidate in taking if isinstance(candidate.config.answer, DirectResponse))
        rule = next(fixed, None) or next(
            (candidate for candidate in alike if candidate.blocks_path), taking[0]
        )
        return rule, tuple(guard for candidate in (*taking, *alike) for guard in candidate.config.guards)


class _Request(NamedTuple):
    sent: Head  # as the client sent it, for its tokens
    values: RequestValues
    passed: Guards
    granted: Allowed | None


class IngressRouter:
    """Routes the requests of one ingress port.

    `reads` lists the parts of a request that routing reads, and `in_head` those that must be in the cached
    `Head`. `vouched` names the headers that are removed because a client may not set them.
    """

    def __init__(
        self,
        port: IngressPort,
        admission: Admission,
        verifiers: Verifiers,
        inherited: Mapping[str, Inherited],
    ) -> None:
        self._paths = replace(admission.paths, keep_slashes=False, keep_path=False)
        self._keeping = replace(admission.paths, keep_slashes=True, keep_path=False)
        self._unchanging = replace(self._keeping, keep_path=True)
        self._all_keep_path = admission.paths.keep_path
        self._all_keep = admission.paths.keep_slashes
        self._verifiers = verifiers
        self._inherited = inherited
        self._routes = {
            name: [(Matcher(match), guards) for match, guards in upstream.routes]
            for name, upstream in inherited.items()
        }
        self._rewrites = RewriteGuards(port, inherited, self._keeping)
        self._hidden = HiddenPaths(port, inherited, self._keeping)
        self._verified = client_cert_guards(port.tls.client_roots_pem.decode()) if port.tls else ()
        self._own = gateway_only_headers(provider.forward_header for provider in admission.providers.values())
        self._port = port
        self._https = {
            https_port.listen.port: IngressRouter(https_port, admission, verifiers, inherited)
            for https_port in port.https_ports
        }
        listening = (
            listener for ingress_port in (port, *port.https_ports) for listener in ingress_port.listeners
        )
        self.vouched = self.reserved_headers(*(rule for listener in listening for rule in listener.rules))
        self.reads: frozenset[bytes] = matcher_inputs(
            matcher for own in self._routes.values() for matcher, _ in own
        ).union(
            *(verifier.reads for verifier in verifiers.values()),
            *(router.reads for router in self._https.values()),
        )
        self.rules: list[HostRule] = [rule for router in self._https.values() for rule in router.rules]
        self._thumbprints = port.acme_thumbprints
        if self._thumbprints:
            self.reads |= {path_prefix_key(direct_responses.CHALLENGES)}
        listeners = {
            listener.host: self._build_hosts(listener, depends_on_path(admission))
            for listener in port.listeners
        }
        self._listeners = HostTable(listeners)
        self.in_head: frozenset[bytes] = path_prefix_keys(self.reads).union(
            self._rewrites.in_head,
            *(router.in_head for router in self._https.values()),
            *(rule.in_head for rule in self.rules),
        )
        if self._hidden.is_needed:
            self.in_head |= {WHOLE_PATH}
        self.reads |= self._rewrites.reads | self._hidden.reads
        passed = () if port.is_tcp else port.passed_through
        self._is_passed = (
            HostTable(dict.fromkeys(listeners, False) | dict.fromkeys(passed, True)) if passed else None
        )

    def reserved_headers(self, *rules: IngressRule) -> frozenset[bytes]:
        """The headers that only the gateway and its authorisers may give to these rules' backends."""
        return _name_variants(self._own, frozenset[bytes]().union(*(rule.vouched for rule in rules)))

    def _build_hosts(self, listener: IngressListener, strict: bool) -> HostTable[_VirtualHost]:
        by_host: dict[str, list[HostRule]] = {}
        for config in listener.rules:
            rule = HostRule(config)
            rule.keeps_slashes |= self._all_keep
            self.reads |= rule.reads
            self.rules.append(rule)
            for host in config.hosts:
                by_host.setdefault(host, []).append(rule)
        return HostTable(
            {
                host: _VirtualHost(
                    listener.host,
                    host,
                    own,
                    strict or any(map(_depends_on_path, own)),
                    self.reserved_headers(*(host_rule.config for host_rule in own)),
                )
                for host, own in by_host.items()
            }
        )

    def virtual_host(self, head: Head) -> _VirtualHost | None:
        host = host_of(head)
        if host is None:
            return None
        hosts = self._listeners.find(host)
        return hosts.find(host) if hosts else None

    def route(
        self, head: Head, values: RequestValues, client: Client, granted: Allowed | None = None
    ) -> Routed:
        """Finds the request's ingress rule, checks its tokens, and edits its headers.
        Only the most specific listener and host are tried. `granted` holds the edits of the authorisers
        that have allowed the request so far."""
        if head.path.startswith(direct_responses.CHALLENGES.encode()) and (
            account := self._thumbprints.get(host_of(head) or "")
        ):
            return Routed(head, answer=direct_responses.acme_challenge(account))
        if self._is_passed and self._is_passed.find(host_of(head) or ""):
            return Routed(head, answer=direct_responses.MISDIRECTED)
        host = self.virtual_host(head)
        if host is None:
            if host_of(head) is None:
                return Routed(head, refusal=_local_reply(AmbiguousRequest, "the host is malformed"))
            return Routed(head, refusal=_local_reply(NoRoute, "the gateway does not serve this host"))
        request = _Request(head, values, self._verified if client.has_certificate else (), granted)
        fields = (
            *(field for field in head.fields if field[0] not in host.dropped and field[0] not in REBASING),
            *client.fields,
        )
        head = as_sent = request_head(granted.with_headers(fields) if granted else fields)
        matches = values.matches
        is_checked = granted is not None
        try:
            with_slashes = self._keep_slashes(head, host, matches)
            head = with_slashes or normalize_head(head, self._paths, strict=host.strict)
            if preflight := _route_preflight(head, host, matches):
                return preflight
            rule, guards = host.choose_rule(head, matches, is_checked=is_checked)
            if rule is None:
                return Routed(head, refusal=LOCAL_REPLIES[NoRoute])
            if isinstance(to := rule.config.answer, Redirect) and self._is_redirect_loop(to, head, client):
                return self._route_as_https(to, request, client)
            if twin := _equivalent_request(rule, head):
                # The twin's head may be too short for any rule.
                twin = normalize_head(twin, self._keeping, strict=True)
                other, more = host.choose_rule(twin, values.matches_full_request, is_checked=is_checked)
                rule = other if other and other.blocks_path else rule
                guards = guards + more
            if head is not as_sent and (rule.config.keep_path or self._all_keep_path):
                head = normalize_head(as_sent, self._unchanging, strict=host.strict)
            if granted and granted.target and rule.splits:  # as at Envoy, the rule stays
                head = request_head(granted.with_target(head.fields))
                read = normalize_head(head, self._keeping, strict=False)
                guards += host.choose_rule(read, matches, is_checked=True)[1]
            routed = self._apply_guards(rule, guards, head, request)
            return routed if routed.refusal else _add_direct_response(routed, rule, host, client.fields)
        except AmbiguousPath as error:
            return Routed(head, refusal=_local_reply(AmbiguousRequest, str(error)))

    def _is_redirect_loop(self, to: Redirect, head: Head, client: Client) -> bool:
        """Whether the client has already followed `to`, and only a trusted proxy has changed the scheme."""
        changes_scheme = to.scheme != ("https" if self._port.tls else "http")
        return changes_scheme and direct_responses.is_at_redirect_target(
            to, _request_origin(head, client.fields)
        )

    def _route_as_https(self, to: Redirect, request: _Request, client: Client) -> Routed:
        """Routes the request by the rules and guards of the HTTPS port to which `to` leads. Behind a proxy
        that port may have another number, so the only port that serves the host counts too."""
        serving = {
            number: candidate
            for number, candidate in self._https.items()
            if candidate.virtual_host(request.sent)
        }
        router = serving.get(to.port or 443)
        if router is None and len(serving) == 1 and not to.only_replaces_port:
            (router,) = serving.values()
        if router is None or ((tls := router._port.tls) and router._verified and not tls.is_client_optional):
            why = "a proxy terminated TLS, and no HTTPS listener accepts the request without a handshake"
            return Routed(request.sent, refusal=_local_reply(NoRoute, why))
        return router.route(request.sent, request.values, client, request.granted)

    def _keep_slashes(self, head: Head, host: _VirtualHost, matches: _Matches) -> Head | None:
        """Normalises the request, but keeps its escaped slashes and "//". Raises AmbiguousPath.
        Returns None if the path has no such slashes, or if the matching ingress rule does not keep them."""
        if (
            self._paths.disabled
            or not _path_variants(head)
            or not any(rule.keeps_slashes for rule in host.rules)
        ):
            return None
        head = normalize_head(head, self._keeping, strict=host.strict)
        for head_variant in path_variants(head):
            at = host.match_index(head_variant, matches)
            if at == len(host.rules) or not host.rules[at].keeps_slashes:
                return None
            others = (
                request_head(with_path(head_variant.fields, variant))
                for variant in _path_variants(head_variant)
            )
            # `//admin` must not bypass the `/admin` rule.
            if any(host.match_index(other, matches) < at for other in others):
                raise AmbiguousPath("the path matches another route if its slashes are merged")
        return head

    def _apply_guards(self, rule: HostRule, guards: Guards, head: Head, request: _Request) -> Routed:
        """Returns the routed request, or a refusal if it fails one of `guards`, such as a JWT requirement.

        A rewrite or the service's router may lead to more guards. The method then repeats with those added,
        because a guard sets headers from its token's claims, and those may change the route.
        """
        values = request.values
        granted = request.granted
        refusal, tokens, claims, authorizers = evaluate_guards(
            guards, request.passed, request.sent, self._verifiers, values
        )
        if refusal:
            return Routed(head, rule, refusal)
        if rule.config.path_rewrite and b"?" not in head.path:
            values.check(RequestValues.drop_path)
        fields = (*without_names(self._rewrite_request(rule, head), tokens), *claims)
        if rule.config.grpc_web and (dialect := grpc_web.detect_dialect(head)):
            fields = grpc_web.to_grpc_headers(fields, dialect)
        edited = [editor.edit_fields(fields) if editor else fields for editor in rule.editors]
        if granted:  # an authoriser's headers win over the rule's
            edited = list(map(granted.with_headers, edited))
            authorizers = tuple(authorizer for authorizer in authorizers if authorizer not in granted.by)
        onward = [
            head if split_fields == head.fields else request_head(split_fields) for split_fields in edited
        ]
        behind = (
            self._inherited_guards(*split_and_head, values)
            for split_and_head in zip(rule.splits, onward, strict=True)
        )
        if more := [guard for own in behind for guard in own if guard not in guards]:
            return self._apply_guards(rule, (*guards, *more), head, request)
        hosts = list(filter(None, (host_of(head) or "*", rule.config.host_rewrite)))
        met = [
            (guard, found.head)
            for split, sent in zip(rule.splits, onward, strict=True)
            for found in self._rewrites.find(rule.config, split.target, sent, hosts, values.matches_edited)
            for guard in found.guards
            if guard not in guards
        ]
        if not met:
            return Routed(head, rule, None, onward, authorizers)
        routed = self._apply_guards(rule, (*guards, *(guard for guard, _ in met)), head, request)
        asked = (
            (settings, _with_target(head, rewritten))
            for guard, rewritten in met
            if isinstance(guard, Authorizer) and (settings := authorizer_settings(guard))
        )
        return routed._replace(rewritten=(*asked, *routed.rewritten))

    def _inherited_guards(self, split: Split, head: Head, values: RequestValues) -> Guards:
        if split.target not in self._inherited:
            return ()
        if head.method == b"CONNECT":
            return self._inherited[split.target].tcp
        if self._hidden.is_hidden(split.target, head, values.matches_edited):
            return (HIDDEN,)
        routes = self._routes[split.target]
        return next((guards for matcher, guards in routes if values.matches_edited(matcher, head)), ())

    def _rewrite_request(self, rule: HostRule, head: Head) -> tuple[Field, ...]:
        """Returns the request's fields with the host and path rewritten. Raises AmbiguousPath if the path
        could escape a new prefix: `/a` -> `/b/` turns `/a../c` into `/b/../c`."""
        fields = rule.rewrite_prefix(head)
        config = rule.config
        if config.host_rewrite:
            fields = _with_authority(fields, config.host_rewrite.encode())
        if config.path_rewrite:
            _, question, query = head.path.partition(b"?")
            fields = with_path(fields, config.path_rewrite.encode() + question + query)
        if config.buffering:  # the gateway itself asks for the body
            fields = without_names(fields, (b"expect",))
        if rule.route.prefix_rewrite:
            _matched_length(rule, head)
            path = dict(fields)[b":path"]
            if b".." in (
                segment.partition(b";")[0] for segment in re.split(rb"/|%3B", path.partition(b"?")[0])
            ):
                raise AmbiguousPath(LEAVES_PREFIX)
            if rule.keeps_slashes and _path_variants(head):
                refuse_hidden_segment(path.partition(b"?")[0])
        return fields


def _with_target(head: Head, rewritten: Head) -> Head:
    """Returns the client's request with the host and path of `rewritten`."""
    fields = with_path(head.fields, rewritten.path)
    if rewritten.authority != head.authority:
        fields = _with_authority(fields, rewritten.authority)
    return request_head(fields)


def _with_authority(fields: tuple[Field, ...], authority: bytes) -> tuple[Field, ...]:
    return (b":authority", authority), *without_names(fields, (b":authority", b"host"))


@lru_cache(256)
def _name_variants(spellings: frozenset[bytes], others: frozenset[bytes]) -> frozenset[bytes]:
    return spellings | header_spellings(others | CLIENT_CERT_FIELDS)


def _route_preflight(head: Head, host: _VirtualHost, matches: _Matches) -> Routed | None:
    """Answers a CORS preflight by the rule that the announced request, or else the preflight, matches.

    Returns None for other requests, or if neither rule has CORS. A preflight has no credentials to check.
    """
    if not (method := cors.preflight_method(head)) or head.protocol or not head.path.startswith(b"/"):
        return None
    announced = request_head(
        tuple((field[0], method) if field[0] == b":method" else field for field in head.fields)
    )
    positions = (host.match_index(candidate, matches) for candidate in (announced, head))
    rules = (host.rules[at] for at in positions if at < len(host.rules))
    answered = (
        Routed(head, rule, answer=cors.preflight(rule.config.cors, head))
        for rule in rules
        if rule.config.cors
    )
    return next(answered, None)


def _add_direct_response(
    routed: Routed, rule: HostRule, host: _VirtualHost, client: tuple[Field, ...]
) -> Routed:
    """Adds the rule's own answer, if it has one. Raises AmbiguousPath."""
    to = rule.config.answer
    head = routed.head
    if not isinstance(to, Redirect):
        return routed._replace(answer=direct_responses.from_config(to)) if to else routed
    if direct_responses.reuses_request_host(to) and host.pattern.endswith("*"):
        return routed._replace(
            refusal=_local_reply(NoRoute, "a redirect can only reuse a host that its route names")
        )
    return routed._replace(
        answer=direct_responses.redirect(
            to, _request_origin(head, client), _matched_length(rule, head) if to.prefix else 0
        )
    )


def _matched_length(rule: HostRule, head: Head) -> int:
    """The length of the part of the path that a rewrite replaces. Raises AmbiguousPath."""
    match = rule.match
    if match.path_kind is not TextKind.PREFIX:
        return sys.maxsize  # the whole path, of which the head has only a part
    if not head.path.lower().startswith(prefix := match.path.lower().encode()):
        raise AmbiguousPath("cannot rewrite the path: its percent-encoding differs from the route's prefix")
    return len(prefix)


def _equivalent_request(rule: HostRule, head: Head) -> Head | None:
    """Returns the request with a "/" after the matched prefix, if the rewrite gives both the same path.

    If `/api` is rewritten to `/`, then `/apiadmin` becomes the same as `/api/admin`. Returns None for a
    request without such an equivalent.
    """
    match = rule.match
    if (
        not rule.route.prefix_rewrite.endswith("/")
        or match.path_kind is not TextKind.PREFIX
        or match.path.endswith("/")
    ):
        return None
    at = len(match.path.encode())
    prefix = head.path[:at]
    rest = head.path[at:]
    if rest[:1] in b"/?":
        return None
    return request_head(with_path(head.fields, prefix + b"/" + rest))


def _path_variants(head: Head) -> list[bytes]:
    path, question, query = head.path.decode("latin-1").partition("?")
    return [(variant + question + query).encode("latin-1") for variant in slash_variants(path)]


def _depends_on_path(rule: HostRule) -> bool:
    match = rule.match
    takes_all = not matches_on_path(match) or (match.path_kind, match.path) == (TextKind.PREFIX, "/")
    return (
        not takes_all
        or bool(rule.route.prefix_rewrite)
        or any(isinstance(guard, Authorizer) for guard in rule.config.guards)
    )


def _local_reply(error: type[RequestRefused], reason: str) -> LocalReply:
    return LOCAL_REPLIES[error].with_detail(reason)


def apply_ingress_rule(upstream: Upstream, rule: Route, split: Split, vouched: frozenset[bytes]) -> Upstream:
    """Returns `upstream` with an ingress rule's name, time-outs, retries and response edits on each route.
    Removes the routes' edits of the `vouched` request headers, which only the gateway may set."""
    edits = _merge_edits(split.response_headers, rule.response_headers)
    reserved = set(map(bytes.decode, vouched))
    routes = (
        replace(
            own,
            name=rule.name or own.name,
            timeout_s=rule.timeout_s or own.timeout_s,
            idle_s=rule.idle_s or own.idle_s,
            retry=rule.retry or own.retry,
            request_headers=_without_headers(own.request_headers, reserved),
            splits=tuple(
                replace(
                    own_split,
                    request_headers=_without_headers(own_split.request_headers, reserved),
                    response_headers=_merge_edits(own_split.response_headers, edits),
                )
                for own_split in own.splits
            ),
        )
        for own in upstream.routes
    )
    return replace(upstream, routes=tuple(routes))


def _without_headers(edits: HeaderEdits, names: set[str]) -> HeaderEdits:
    return HeaderEdits(
        set=without_names(edits.set, names),
        add=without_names(edits.add, names),
        remove=tuple(name for name in edits.remove if name not in names),
    )


def _merge_edits(first: HeaderEdits, second: HeaderEdits) -> HeaderEdits:
    undone = undone_by(second)
    return HeaderEdits(
        set=(*without_names(first.set, undone), *second.set),
        add=(*without_names(first.add, undone), *second.add),
        remove=first.remove + second.remove,
    )
