"""Whatever a resource says, compiling answers with a snapshot or InvalidResource, and nothing else."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from sidecar.config.snapshot import Snapshot
from sidecar.policy.compile import compile_snapshot
from sidecar.policy.upstreams import target_ids
from tests.support.data_plane import resources as make
from tests.support.protocols.protobuf_fuzz import scramble
from weft.proxy_rules.usable import InvalidResource

BASE = make.full_resources()


@st.composite
def resources(draw: st.DrawFn) -> dict[str, Any]:
    found = {name: type(resource).FromString(resource.SerializeToString()) for name, resource in BASE.items()}
    for name in draw(st.lists(st.sampled_from(sorted(found)), max_size=3)):
        body = found[name].WhichOneof("body")
        scramble(draw, getattr(found[name], body) if body else found[name])
    return found


@given(resources())
def test_fuzzed_resources_compile_or_raise_invalid_resource_error(found: dict[str, Any]) -> None:
    try:
        snapshot = compile_snapshot(found, 1)
    except InvalidResource as refused:
        assert "\n" not in str(refused)
        return
    _check_sound(snapshot)


def _check_sound(snapshot: Snapshot) -> None:
    """What the switch takes for granted."""
    listeners = [snapshot.inbound.listen, *(upstream.listen for upstream in snapshot.upstreams.values())]
    assert len({str(listener) for listener in listeners}) == len(listeners)
    app = snapshot.inbound.app  # a job has no port
    for address in (*listeners, app) if app.port or app.path else listeners:
        assert address.path.startswith("/") or (address.host and 0 < address.port < 65536)
    assert snapshot.bundles[snapshot.identity.trust_domain]
    for upstream in snapshot.upstreams.values():
        assert all(sum(split.weight for split in route.splits) == 10_000 for route in upstream.routes)
        assert all(target in snapshot.targets for target in target_ids(upstream))
    for target in snapshot.targets.values():
        assert target.ejection.consecutive_failures > 0 and target.connect_timeout_s > 0
        assert all(instance.weight > 0 for instance in target.instances)
        assert all(other in snapshot.targets for other in target.failover)
