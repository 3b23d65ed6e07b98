"""Converts the rules that match calls by path, from all kinds of config entries, to one `Rule` type."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from weft.protocol.ports import ANY_PORT
from weft.proxy_rules.matches import matches_path, path_of

from ...catalog.state import State
from ...config_entries.entry import Entry
from ...config_entries.inbound import FaultRule, RateLimitRule
from ...config_entries.ingress_routes import EXACT, PREFIX, REGEX, HttpRule, PathCondition, RuleMatch
from ...config_entries.matching import HttpRules, InboundMatch, Match
from ...config_entries.routing import ServiceRoute
from ...config_entries.schema import walk_objects
from ...config_entries.service_defaults import RateLimitRoute
from ...config_entries.service_intentions import Permission, ServiceIntentions, SourceIntention
from ...config_entries.shadows import as_http
from .record import chains_of


@dataclass(frozen=True, slots=True)
class Rule:
    """A permission, route, fault, rate limit or gateway rule, reduced to the calls that it matches.

    Two rules are equal if they do the same to the same calls, whatever their position in their entries.
    """

    place: str = field(compare=False)  # the path of its field
    services: frozenset[str]  # the destinations of its calls
    http: HttpRules
    is_routed: bool = False  # it applies before routing, so its calls may end at other services
    is_grpc: bool = False  # it was written as a gRPC match
    is_conditional: bool = False  # it also tests what is not recorded, such as a header or the port
    rewrites: bool = False  # it rewrites the path, so the called sidecar records a different one
    is_exclusive: bool = False  # the later rules of its list do not get the calls that it takes
    callers: tuple[str, ...] = ()  # empty for any caller
    intention: str = ""  # for a permission, the source of its intention
    action: str = ""  # of a permission

    @property
    def path(self) -> str:
        return path_of(self.http)

    def matches(self, method: str) -> bool:
        """Whether a call of the method can match, whoever makes it."""
        takes_post = "POST" in map(str.upper, self.http.methods or ("POST",))
        return takes_post and matches_path(self.http, f"/{method}")


def rules_of(entry: Entry) -> Iterator[Rule]:
    parts = walk_objects(entry)
    if isinstance(entry, ServiceIntentions):  # a walk through thousands of sources would hold up the server
        parts = ((f"Sources[{at}]", source) for at, source in enumerate(entry.sources))
    for place, part in parts:
        yield from rules_of_part(entry.name, place, part)


def rules_of_part(service: str, place: str, part: object) -> Iterator[Rule]:
    match part:
        case SourceIntention():
            for at, permission in enumerate(part.permissions):
                yield replace(
                    permission_rule(service, f"{place}.Permissions[{at}]", permission), intention=part.key
                )
        case ServiceRoute():
            rule = _from_match(service, place, part.match or Match(), asks_more=bool(part.port))
            rewrites = bool(part.destination and part.destination.prefix_rewrite)
            yield replace(rule, is_routed=True, is_exclusive=True, rewrites=rewrites)
        case FaultRule() | RateLimitRule():
            inbound = part.match or InboundMatch()
            yield replace(_from_match(service, place, inbound), callers=inbound.sources)
        case RateLimitRoute(path_exact=exact, path_prefix=prefix, path_regex=regex):
            http = HttpRules(path_exact=exact, path_prefix=prefix, path_regex=regex)
            yield Rule(place, frozenset((service,)), http)
        case HttpRule():
            for at, match in enumerate(part.matches):
                yield _from_gateway_match(part, f"{place}.Matches[{at}]", match)
            if not part.matches:
                yield _from_gateway_match(part, place, RuleMatch())


def permission_rule(service: str, place: str, permission: Permission) -> Rule:
    asks_more = bool(permission.jwt) or permission.port not in ("", ANY_PORT)
    rule = _from_match(service, place, permission, asks_more=asks_more)
    return replace(rule, is_exclusive=True, action=permission.action)


def _from_match(service: str, place: str, match: Match | Permission, *, asks_more: bool = False) -> Rule:
    http = as_http(match)
    is_conditional = asks_more or bool(http.headers or http.query)
    return Rule(place, frozenset((service,)), http, is_grpc=bool(match.grpc), is_conditional=is_conditional)


def _from_gateway_match(rule: HttpRule, place: str, match: RuleMatch) -> Rule:
    path = match.path or PathCondition()
    rewrite = rule.settings.rewrite
    exact, prefix, regex = (
        path.value if path.match == match_type else "" for match_type in (EXACT, PREFIX, REGEX)
    )
    methods = (match.method,) if match.method else ()
    return Rule(
        place,
        frozenset(backend.service for backend in rule.services),
        HttpRules(path_exact=exact, path_prefix=prefix, path_regex=regex, methods=methods),
        is_routed=True,
        is_conditional=True,  # on the host, and on more specific rules of other entries
        rewrites=bool(rewrite and (rewrite.path or rewrite.full_path)),
    )


def recording_services(rule: Rule, *states: State) -> frozenset[str]:
    """Returns the services whose sidecars record the calls that the rule is tested against."""
    chains = (
        (chain for state in states for chain in chains_of(state, rule.services)) if rule.is_routed else ()
    )
    return rule.services.union(*(chain.services for chain in chains))
