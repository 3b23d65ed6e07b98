"""What leaves a cluster, and what the other one accepts."""

from collections.abc import Iterator
from copy import deepcopy
from typing import Any

import pytest

from registry.catalog.tables.checks import CheckDefinition
from registry.catalog.tables.imported_services import IMPORTED_SERVICES, ImportedService
from registry.errors import InvalidCommand
from registry.mesh.exports import export_problems, export_service, exported_names
from registry.mesh.import_rules import ENDPOINTS_MAX, validate_import
from sidecar.policy.compile import compile_snapshot
from sidecar.policy.routing import RouteRule
from tests.registry.mesh.cluster_catalogs import (
    HOME,
    KEY,
    SETTINGS,
    SUBSETS,
    ClusterCatalog,
    joined,
    route,
    shares,
)
from tests.support.control_plane.catalog import CLUSTER, check, compile_proxy, service
from weft.pb.peering.v1.exports_pb2 import ExportedService
from weft.protocol.peers import instance_sni


def exported(site: ClusterCatalog, name: str = "orders") -> ExportedService:
    return export_service(site.world.state, "east", name).rows


@pytest.mark.invariant("exports")
def test_wildcard_export_includes_only_local_services() -> None:
    east, west = joined()
    west.export("only-there")
    east.sync(west)
    east.gateway("192.0.2.1")
    east.world.register(service("consul"), service("odd name"))
    east.export("*", "consul", to="north")
    assert exported_names(east.world.state, "north").rows == ("audit", "orders", "web")
    assert [it.partition(":")[0] for it in export_problems(east.world.state, "north")] == [
        "consul",
        "'odd name'",
    ]
    assert exported_names(east.world.state, "west").rows == ()
    assert exported(west, "audit") == ExportedService(name="audit")


@pytest.mark.invariant("exports")
def test_export_compiles_routes_and_reports_omitted_targets() -> None:
    _, west = joined()
    hidden = route("/log", Service="audit", RequestHeaders={"Set": {"key": "for-audit"}})
    west.put("service-router", Routes=[hidden, route("/copy", Mirrors=[{"Service": "audit"}])])
    west.put("service-splitter", Splits=[{"Weight": 30}, {"Weight": 70, "Peer": "east"}])
    west.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "east"}, {"Service": "audit"}]}})
    said = exported(west)
    validate_import(said, west.peering)
    assert [*map(shares, said.routes)] == [{f"not_exported.{HOME}": 10_000}, {HOME: 10_000}, {HOME: 10_000}]
    assert not any(it in said.SerializeToString() for it in (b"audit", b"east"))
    unexported, foreign = export_problems(west.world.state, "east")
    assert "add audit to exported-services for east" in unexported
    assert "external.east is left out" in foreign
    west.export("orders", "audit")
    assert shares(exported(west).routes[0]) == {"audit.default.default.dc1": 10_000}


def test_export_tracks_health_and_leaks_no_private_data() -> None:
    _, west = joined()
    west.export("web")
    definition = CheckDefinition(http="http://127.0.0.1/?key=private", interval_ms=1000)
    west.world.register(check("c", "web-1", output="private", definition=definition))
    before = export_service(west.world.state, "east", "web")
    assert not any(it in before.rows.SerializeToString() for it in (b"private", b"orders"))
    west.world.register(check("c", "web-1", output="other"))
    assert exported(west, "web") == before.rows
    assert west.world.register(check("c", "web-1", "critical")) & set(before.keys)
    assert not exported(west, "web").targets[0].endpoints.endpoints[0].healthy


def test_sameness_group_consumer_expands_to_members() -> None:
    west = ClusterCatalog("west")
    west.put(
        "exported-services", "default", Services=[{"Name": "web", "Consumers": [{"SamenessGroup": "g"}]}]
    )
    for member, names in (("east", ("web",)), ("north", ())):
        west.put("sameness-group", "g", Members=[{"Peer": member}])
        assert exported_names(west.world.state, "east").rows == names


def test_redirect_to_sameness_group_is_exported_as_local_instances() -> None:
    _, west = joined()
    west.put("sameness-group", "g", Members=[{"Peer": "east"}], IncludeLocal=True)
    west.put("service-resolver", Redirect={"SamenessGroup": "g"})
    validate_import(exported(west), west.peering)
    assert exported(west).default_target == HOME


def _endpoints(said: ExportedService) -> Any:
    return said.targets[0].endpoints.endpoints


OURS = CLUSTER.trust_domain
BAD = [
    (lambda it: setattr(it, "name", "consul"), "never exported"),
    (lambda it: setattr(it.targets[0].target, "trust_domain", OURS), "identity of another"),
    (
        lambda it: setattr(
            it.targets[0].target, "spiffe_id", f"spiffe://{OURS}/ns/default/dc/dc1/svc/orders"
        ),
        "identity of another",
    ),
    (lambda it: setattr(_endpoints(it)[0], "sni", instance_sni("north.consul", "a")), "SNI"),
    (lambda it: setattr(_endpoints(it)[0], "instance_key", "dc1@north/n/i"), "outside the peer's cluster"),
    (lambda it: setattr(it.instances[0].service, "name", "audit"), "another service"),
    (lambda it: it.instances.append(it.instances[0]), "instance is there twice"),
    (lambda it: _endpoints(it).append(_endpoints(it)[0]), "endpoint is there twice"),
    (lambda it: [_endpoints(it).add() for _ in range(ENDPOINTS_MAX)], "the limit is 10000"),
    (lambda it: it.routes[0].mirrors.add(target="audit.default.default.dc1"), "referenced but missing"),
    (
        lambda it: it.routes[0].request_headers.set.update({"x-forwarded-client-cert": "a"}),
        "is reserved",
    ),
]


@pytest.mark.parametrize(("spoil", "why"), BAD)
def test_spoofed_or_oversized_import_is_rejected(spoil: Any, why: str) -> None:
    _, west = joined()
    said = exported(west)
    spoil(said)
    with pytest.raises(InvalidCommand, match=why):
        validate_import(said, west.peering)


def _spoil(message: Any) -> Iterator[None]:
    """Changes one field at each step. The contract lists the fields, so a new one is tried too."""
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if hasattr(value, "DESCRIPTOR"):
            yield from _spoil(value) if message.HasField(field.name) else ()
        elif hasattr(value, "add"):
            yield from _spoil(value[0]) if value else ()
        else:
            texts = ("", "host", "/A (é\n", "x" * 5000)
            is_text = field.type in (field.TYPE_STRING, field.TYPE_MESSAGE)
            for bad in (
                texts if is_text else (False, True) if field.type == field.TYPE_BOOL else (0, 1, 2**31 - 1)
            ):
                yield from _with(message, field, bad)


def _with(message: Any, field: Any, bad: Any) -> Iterator[None]:
    value = getattr(message, field.name)
    if hasattr(value, "update"):
        value["x-odd"] = bad
        yield
        del value["x-odd"]
    elif hasattr(value, "append"):
        value.append(bad)
        yield
        value.pop()
    else:
        name = message.WhichOneof(field.containing_oneof.name) if field.containing_oneof else field.name
        before = getattr(message, name)
        setattr(message, field.name, bad)
        yield
        setattr(message, name, before)


@pytest.mark.invariant("isolation")
def test_sidecar_accepts_every_validated_import() -> None:
    east, west = joined()
    hashed, edits = [{"Field": "cookie", "FieldValue": "id"}], {"Set": {"a": "b"}}
    rich = route("/a", NumRetries=2, Sticky=hashed, RequestHeaders=edits, ResponseHeaders=edits, Mirrors=[{}])
    rich["Match"]["HTTP"] |= {it: [{"Name": "a", "Exact": "b"}] for it in ("Header", "QueryParam")}
    west.put(
        "service-resolver", Subsets=SUBSETS, LoadBalancer={"Policy": "ring_hash", "HashPolicies": hashed}
    )
    west.put("service-router", Routes=[rich])
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    said, accepted = exported(west), 0
    said.ClearField("instances")  # no sidecar gets them
    before = deepcopy(said)
    for _ in _spoil(said):
        try:
            validate_import(said, west.peering)
        except InvalidCommand:
            continue
        accepted += 1
        east.write(IMPORTED_SERVICES, ImportedService("west", "orders", said.SerializeToString()))
        snapshot = compile_snapshot(compile_proxy(east.world.state, KEY, SETTINGS), 1)
        RouteRule(snapshot.upstreams["orders@west"].routes[0])
    assert said == before
    assert accepted > 100
