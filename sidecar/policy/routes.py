"""Converts a protobuf route to the snapshot's `Route`. Sans-IO."""

from weft.pb.mesh.v1 import mesh_pb2

from ..config.traffic import NO_EDITS, HeaderEdits, Mirror, RetryOn, RetryPolicy, Route, Split
from .match import match_of
from .targets import parse_hash_policy

_DEFAULT = RetryPolicy()


def parse_route(route: mesh_pb2.Route) -> Route:
    return Route(
        name=route.name,
        match=match_of(route),
        splits=tuple(
            Split(
                split.weight,
                split.target,
                _parse_edits(split.request_headers),
                _parse_edits(split.response_headers),
            )
            for split in route.splits
        ),
        sticky=parse_hash_policy(route.sticky),
        prefix_rewrite=route.prefix_rewrite,
        request_headers=_parse_edits(route.request_headers),
        response_headers=_parse_edits(route.response_headers),
        timeout_s=route.request_timeout_ms / 1000,
        idle_s=route.idle_timeout_ms / 1000,
        retry=_parse_retry(route.retry) if route.HasField("retry") else None,
        mirrors=tuple(Mirror(mirror.target, mirror.ppm) for mirror in route.mirrors),
    )


def _parse_edits(edits: mesh_pb2.HeaderEdits) -> HeaderEdits:
    result = HeaderEdits(
        tuple(sorted(edits.set.items())), tuple(sorted(edits.add.items())), tuple(edits.remove)
    )
    return result or NO_EDITS


def _parse_retry(retry: mesh_pb2.RetryPolicy) -> RetryPolicy:
    base_s = retry.backoff_base_ms / 1000 or _DEFAULT.backoff_base_s
    budget = retry if retry.budget_percent or retry.budget_min else _DEFAULT
    return RetryPolicy(
        attempts_max=retry.attempts_max or _DEFAULT.attempts_max,
        on=frozenset(map(RetryOn, retry.on)),
        status_codes=frozenset(retry.on_status_codes),
        per_try_s=retry.per_try_timeout_ms / 1000,
        backoff_base_s=base_s,
        backoff_max_s=max(base_s, retry.backoff_max_ms / 1000 or 10 * base_s),
        budget_percent=budget.budget_percent,
        budget_min=budget.budget_min,
        body_bytes_max=retry.body_bytes_max or _DEFAULT.body_bytes_max,
        repeats_idempotent=retry.repeats_idempotent,
    )
