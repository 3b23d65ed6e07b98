"""Finds routes and permissions that can never match, because an earlier one takes all of their requests."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from weft.protocol.ports import ANY_PORT
from weft.proxy_rules.matches import covers

from .entry import Entry
from .matching import HttpRules, Match
from .routing import ServiceRoute, ServiceRouter
from .service_intentions import Permission, ServiceIntentions


class Rule(NamedTuple):
    port: str
    http: HttpRules


def rule_lists(entry: Entry) -> Iterator[tuple[str, list[Rule]]]:
    """Yields (field path, rules) for each list of routes or permissions in which the first match decides."""
    if isinstance(entry, ServiceRouter):
        yield "Routes", [Rule(route.port, as_http(route.match or Match())) for route in entry.routes]
    if isinstance(entry, ServiceIntentions):
        for at, source in enumerate(entry.sources):
            if source.permissions and not any(permission.jwt for permission in source.permissions):
                rules = [_rule_of(permission) for permission in source.permissions]
                yield f"Sources[{at}].Permissions", rules


def find_shadowing_rule(rules: Sequence[Rule], at: int) -> int | None:
    """Returns the position of an earlier rule that surely matches every request that `rules[at]` does."""
    earlier = (place for place in range(at) if rules[place].port in (ANY_PORT, rules[at].port))
    return next((place for place in earlier if covers(rules[place].http, rules[at].http)), None)


def is_catch_all(route: ServiceRoute) -> bool:
    return not route.port and covers(as_http(route.match or Match()), HttpRules(path_prefix="/"))


def find_shadowed_rules(entry: Entry) -> Iterator[tuple[str, str]]:
    """Yields each rule's path, with the reason why it can never match, or ""."""
    for path, rules in rule_lists(entry):
        for at in range(1, len(rules)):
            first = find_shadowing_rule(rules, at)
            yield f"{path}[{at}]", "" if first is None else _describe_shadow(path, first)


def find_shadowed_denies(entry: ServiceIntentions) -> Iterator[tuple[str, str]]:
    """Yields the path of each permission that denies, with the reason why its requests pass, or ""."""
    for number, source in enumerate(entry.sources):
        path = f"Sources[{number}].Permissions"
        permissions = source.permissions
        rules = [_rule_of(permission) for permission in permissions]
        for at in (at for at, permission in enumerate(permissions) if permission.action == "deny"):
            first = find_shadowing_rule(rules, at)
            if first is not None and _lets_pass(permissions[first]):
                yield f"{path}[{at}]", _describe_shadow(path, first)
            else:
                yield f"{path}[{at}]", ""


def _lets_pass(earlier: Permission) -> bool:
    """An allow with a JWT leaves the other requests to the deny."""
    return earlier.action == "allow" and not earlier.jwt


def _rule_of(permission: Permission) -> Rule:
    return Rule(permission.port or ANY_PORT, as_http(permission))


def _describe_shadow(path: str, first: int) -> str:
    return f"can never match, because {path}[{first}] takes its requests; put it first"


def covered_jwt_allows(permissions: Sequence[Permission], at: int) -> dict[int, bool]:
    """If permission `at` allows without a JWT, returns the earlier allows with a JWT that it fully covers.
    The value says whether such an allow is narrower. If it is not, its JWT is optional."""
    if permissions[at].jwt or permissions[at].action != "allow":
        return {}
    wide = as_http(permissions[at])
    asking = (
        (place, as_http(permission))
        for place, permission in enumerate(permissions[:at])
        if permission.jwt and permission.action == "allow"
    )
    return {place: not covers(http, wide) for place, http in asking if covers(wide, http)}


def as_http(match: Match | Permission) -> HttpRules:
    http = match.http or HttpRules()
    grpc = match.grpc
    if grpc is None:
        return http
    if not grpc.service:
        return replace(http, path_regex=f"/[^/]+/{grpc.method}")
    path = f"/{grpc.service}/{grpc.method}"
    return replace(http, path_exact=path) if grpc.method else replace(http, path_prefix=path)
