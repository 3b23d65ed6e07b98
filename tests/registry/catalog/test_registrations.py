"""Nodes, services and checks: what is stored, and whose index moves."""

from dataclasses import replace

import pytest

from registry.catalog.cross_table.registrations import (
    deregister_check,
    deregister_node,
    deregister_services,
    register,
)
from registry.catalog.health import read_service, read_service_nodes
from registry.catalog.state import Read
from registry.catalog.tables.checks import (
    CHECKS,
    WATCH_CHECKS,
    read_checks_by_status,
    read_node_checks,
    update_check,
)
from registry.catalog.tables.nodes import NODES, WATCH_NODES, read_nodes, watch_node
from registry.catalog.tables.roots import read_roots
from registry.catalog.tables.services import (
    SERVICES,
    WATCH_SERVICES,
    TaggedAddress,
    read_node,
    read_service_names,
    watch_connect,
    watch_service,
)
from registry.errors import Conflict, InvalidCommand, NotFound
from tests.support.control_plane.catalog import MemoryCatalog, check, node, proxy, read_check, service, stamp


def there[T](found: Read[T | None]) -> T:
    assert found.rows is not None
    return found.rows


@pytest.fixture
def world() -> MemoryCatalog:
    return MemoryCatalog.set_up()


def test_registration_round_trips(world: MemoryCatalog) -> None:
    row = service(
        "web-1",
        "web",
        tags=("v2", "v1"),
        address="10.0.0.9",
        tagged_addresses={"lan": TaggedAddress("10.0.0.9", 80)},
        meta={"b": "2", "a": "1"},
        weight_warning=0,
        enable_tag_override=True,
        locality_json=b'{"Region":"r"}',
    )
    world.register(row, check("service:web-1", "web-1", "warning", notes="n", output="o", type="ttl"))
    [entry] = read_service_nodes(world.state, "web").rows
    assert replace(entry.service, indexes=row.indexes) == row
    assert entry.node.name == "n1"
    assert [(it.id, it.service_name, it.service_tags) for it in entry.checks] == [
        ("service:web-1", "web", ("v2", "v1"))
    ]
    assert entry.status == "warning"
    assert read_service_names(world.state).rows == {"web": ("v1", "v2")}


def test_deregistration_advances_service_index(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), check("c", "web-1"))
    before = read_service_nodes(world.state, "web")
    world.do(deregister_services(stamp(), "n1", ["web-1"]))
    after = read_service_nodes(world.state, "web")
    assert (after.rows, after.index) == ((), world.state.index)
    assert after.index > before.index
    assert read_checks_by_status(world.state).rows == ()


def test_service_index_ignores_changes_to_other_services(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), service("db-1", "db"))
    before = read_service_nodes(world.state, "web").index
    touched = world.register(service("db-2", "db"), check("c", "db-1"))
    assert read_service_nodes(world.state, "web").index == before
    assert watch_service("db") in touched
    assert watch_service("web") not in touched


def test_an_index_is_never_zero() -> None:
    empty = MemoryCatalog().state
    assert read_service_nodes(empty, "web").index >= 1
    assert read_nodes(empty).index >= 1
    assert read_roots(empty).index >= 1


def test_identical_registration_changes_no_index(world: MemoryCatalog) -> None:
    rows = (service("web-1", "web", tags=("a",)), check("c", "web-1"))
    world.register(*rows)
    before = read_service_nodes(world.state, "web")
    assert world.register(*rows) == frozenset()
    assert read_service_nodes(world.state, "web") == before


def test_proxy_check_update_wakes_only_related_watches(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), proxy("web-1", "web"), check("p", "web-1-sidecar-proxy"))
    touched = world.do(update_check(stamp(), "n1", "p", "critical", "refused"))
    assert touched == {
        WATCH_CHECKS,
        watch_node("n1"),
        watch_service("web-sidecar-proxy"),
        watch_connect("web"),
    }


def test_critical_node_check_affects_all_services_on_node(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), service("db-1", "db"))
    touched = world.register(check("disk", status="critical"))
    assert {watch_service("web"), watch_service("db")} <= touched
    assert [entry.status for entry in read_service_nodes(world.state, "db").rows] == ["critical"]


def test_renamed_instance_is_removed_from_old_service(world: MemoryCatalog) -> None:
    world.register(service("x", "web"), check("c", "x"))
    touched = world.register(service("x", "api", tags=("new",)))
    assert {watch_service("web"), watch_service("api"), WATCH_SERVICES} <= touched
    assert read_service_nodes(world.state, "web").rows == ()
    assert there(read_check(world.state, "n1", "c")).service_name == "api"


def test_update_keeps_create_index_and_advances_modify_index(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"))
    first = there(read_service(world.state, "n1", "web-1")).service.indexes
    world.register(service("web-1", "web", tags=("t",)))
    second = there(read_service(world.state, "n1", "web-1")).service.indexes
    assert second == (first.create, world.state.index)


def test_replace_checks_drops_unlisted_checks(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), check("a", "web-1"), check("b", "web-1"), check("disk"))
    world.do(
        register(
            stamp(), node(), [service("web-1", "web")], [check("b", "web-1")], replace_checks_of=["web-1"]
        )
    )
    assert [it.id for it in read_node_checks(world.state, "n1").rows] == ["b", "disk"]


def test_moved_check_no_longer_affects_old_service(world: MemoryCatalog) -> None:
    world.register(service("a"), service("b"), check("c", "a", "critical"))
    world.register(check("c", "b", "critical"))
    assert [entry.status for entry in read_service_nodes(world.state, "a").rows] == ["passing"]
    assert [entry.status for entry in read_service_nodes(world.state, "b").rows] == ["critical"]


def test_deregistering_node_removes_its_services_and_checks(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), check("c", "web-1"), check("disk"))
    touched = world.do(deregister_node(stamp(), "n1"))
    assert {WATCH_NODES, WATCH_SERVICES, watch_service("web"), WATCH_CHECKS} <= touched
    assert read_node(world.state, "n1").rows is None
    assert not (*world.state[SERVICES].values(), *world.state[CHECKS].values())


def test_registration_is_all_or_nothing(world: MemoryCatalog) -> None:
    before = world.state
    done = world.attempt(register(stamp(), node("n2"), [service("ok", on="n2"), service("", on="n2")]))
    assert done.answer.code
    assert done.touched == frozenset()
    assert list(world.state[NODES].items()) == list(before[NODES].items())
    assert read_nodes(world.state).index == read_nodes(before).index


def test_stale_modify_index_is_rejected(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), check("ttl", "web-1"))
    seen = there(read_check(world.state, "n1", "ttl")).indexes.modify
    world.do(update_check(stamp(), "n1", "ttl", "warning", ""))
    stale = update_check(stamp(), "n1", "ttl", "critical", "expired", expected_modify_index=seen)
    with pytest.raises(Conflict):
        world.do(stale)
    gone = deregister_services(stamp(), "n1", ["web-1"], expected_modify_index=10**9)
    with pytest.raises(Conflict):
        world.do(gone)
    assert there(read_check(world.state, "n1", "ttl")).status == "warning"


@pytest.mark.parametrize(
    "command",
    [
        deregister_services(stamp(), "n1", ["nope"]),
        deregister_services(stamp(), "nope", ["web-1"]),
        deregister_check(stamp(), "n1", "nope"),
        deregister_node(stamp(), "nope"),
        update_check(stamp(), "n1", "nope", "passing", ""),
        register(stamp(), node(), [], [check("c", "nope")]),
    ],
)
def test_command_on_missing_row_raises_not_found(world: MemoryCatalog, command: object) -> None:
    with pytest.raises(NotFound):
        world.do(command)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("row", "field"),
    [
        (service("web-1", "web", tags=("x",) * 16_385), "Tags"),
        (service("web-1", "web", address="0.0.0.0"), "Address"),
        (service("web-1", "web", address="a\nb"), "Address"),
        (service("web-1", "a/b", connect_native=True), "Service Name"),
        (service("web\n1", "web"), "Service ID"),
        (service("web-1", "web", weight_passing=0), "Weights"),
        (service("web-1", "web", meta={"a b": ""}), "Meta"),
        (service("web-1", "web", meta={"a": "x" * 513}), "Meta.a"),
        (service("web-1", "web", kind="gateway"), "Kind"),
        (service("web-1", "web", kind="connect-proxy"), "Proxy"),
        (service("web-1", "näme", connect_native=True), "Service Name"),
        (service("web-1", "web", locality_json=b"["), "Locality"),
        (replace(service("web-1", "web"), port=70_000), "Port"),
        (proxy("web-1", "we b"), "Proxy.DestinationServiceName"),
        (proxy("web-1", "web", config_json=b'{"protocol":"udp"}'), "Proxy.Config.protocol"),
        (check("c", status="fine"), "check status"),
        (check("c", output="x" * 5000), "Output"),
    ],
)
def test_invalid_registration_error_names_the_field(world: MemoryCatalog, row: object, field: str) -> None:
    with pytest.raises(InvalidCommand, match=field):
        world.register(row)  # type: ignore[arg-type]
