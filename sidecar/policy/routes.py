"""Sans-IO. Converts a protobuf route to the snapshot's `Route`."""

from weft.pb.mesh.v1 import mesh_pb2

from ..config.traffic import NO_EDITS, HeaderEdits, Mirror, RetryOn, RetryPolicy, Route, Split
from .match import http_match
from .targets import hash_policy

_DEFAULT = RetryPolicy()


def route_of(said: mesh_pb2.Route) -> Route:
    return Route(
        name=said.name,
        match=http_match(said.match) if said.HasField("match") else None,
        splits=tuple(
            Split(it.weight, it.target, _edits(it.request_headers), _edits(it.response_headers))
            for it in said.splits
        ),
        sticky=hash_policy(said.sticky),
        prefix_rewrite=said.prefix_rewrite,
        request_headers=_edits(said.request_headers),
        response_headers=_edits(said.response_headers),
        timeout_s=said.request_timeout_ms / 1000,
        idle_s=said.idle_timeout_ms / 1000,
        retry=_retry(said.retry) if said.HasField("retry") else None,
        mirrors=tuple(Mirror(it.target, it.ppm) for it in said.mirrors),
    )


def _edits(said: mesh_pb2.HeaderEdits) -> HeaderEdits:
    made = HeaderEdits(tuple(sorted(said.set.items())), tuple(sorted(said.add.items())), tuple(said.remove))
    return made or NO_EDITS


def _retry(said: mesh_pb2.RetryPolicy) -> RetryPolicy:
    base_s = said.backoff_base_ms / 1000 or _DEFAULT.backoff_base_s
    budget = said if said.budget_percent or said.budget_min else _DEFAULT
    return RetryPolicy(
        attempts_max=said.attempts_max or _DEFAULT.attempts_max,
        on=frozenset(map(RetryOn, said.on)),
        status_codes=frozenset(said.on_status_codes),
        per_try_s=said.per_try_timeout_ms / 1000,
        backoff_base_s=base_s,
        backoff_max_s=max(base_s, said.backoff_max_ms / 1000 or 10 * base_s),
        budget_percent=budget.budget_percent,
        budget_min=budget.budget_min,
        body_bytes_max=said.body_bytes_max or _DEFAULT.body_bytes_max,
    )
