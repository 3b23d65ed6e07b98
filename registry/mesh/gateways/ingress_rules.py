"""Compiles the rules of an http-route into routes. Their splits name upstreams, not targets."""

from collections.abc import Iterator

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.routes import ALL

from ...config_entries.ingress_routes import (
    PRESENT,
    HeaderFilters,
    HttpBackend,
    HttpRule,
    RetryFilter,
    RuleMatch,
    TimeoutFilter,
)
from ...config_entries.routing import RouteDestination
from ..matching import edits_of
from ..routes import retry_of


def routes_of_rule(name: str, rule: HttpRule) -> Iterator[pb.Route]:
    filters = rule.settings
    timeout, retry = filters.timeout or TimeoutFilter(), filters.retry or RetryFilter()
    retries = RouteDestination(
        num_retries=retry.num_retries,
        retry_on=retry.on,
        retry_on_status_codes=retry.on_status_codes,
        retry_on_connect_failure=retry.on_connect_failure,
    )
    for match in rule.matches or (RuleMatch(),):
        yield pb.Route(
            name=name,
            match=_match(match),
            splits=_splits(rule.services),
            prefix_rewrite=filters.rewrite.path if filters.rewrite else "",
            request_headers=_edits(filters),
            response_headers=_edits(rule.response_filters),
            request_timeout_ms=timeout.request_ms,
            idle_timeout_ms=timeout.idle_ms,
            retry=retry_of(retries),
        )


def specificity(match: pb.HttpMatch) -> tuple[int, ...]:
    """Returns a sort key that ranks matches as the Kubernetes Gateway API does. The greatest key wins.
    That API does not rank regular expressions. Here they beat prefixes, or the prefix `/` would hide them."""
    return (
        *(bool(match.path_exact), bool(match.path_regex), len(match.path_prefix)),
        *(len(match.methods), len(match.headers), len(match.query)),
    )


def _match(match: RuleMatch) -> pb.HttpMatch:
    message = pb.HttpMatch(path_prefix="/", methods=[match.method] if match.method else [])
    if match.path and match.path.match:
        setattr(message, f"path_{match.path.match}", match.path.value)
    for header in match.headers:
        added = message.headers.add(name=header.name.lower(), invert=header.invert)
        setattr(added, header.match, header.match == PRESENT or header.value)
    for query in match.query:
        setattr(message.query.add(name=query.name), query.match, query.match == PRESENT or query.value)
    return message


def _splits(services: tuple[HttpBackend, ...]) -> list[pb.Split]:
    """Builds one split per backend, with weights that sum to ALL. The largest absorbs the rounding error."""
    total = sum(it.weight or 1 for it in services)
    weights = [max(1, (it.weight or 1) * ALL // total) for it in services]
    weights[weights.index(max(weights))] += ALL - sum(weights)
    return [
        pb.Split(
            weight=weight,
            target=it.upstream,
            request_headers=_edits(it.filters),
            response_headers=_edits(it.response_filters),
        )
        for weight, it in zip(weights, services, strict=True)
    ]


def _edits(filters: HeaderFilters | None) -> pb.HeaderEdits | None:
    return edits_of(*filters.headers) if filters else None
