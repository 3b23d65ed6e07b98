"""Experiments in the replicated state: begun once, ended once, kept a while, told to the right sidecars."""

from dataclasses import replace

import pytest

from registry.catalog.expiry import expire, is_expiry_due
from registry.catalog.snapshot import decode, encode
from registry.catalog.tables import experiments
from registry.catalog.tables.experiments import (
    EXPERIMENTS,
    RETENTION_MS,
    Experiment,
    watch_experiments_on,
)
from registry.config_entries.inbound import Abort, FaultRule
from registry.errors import Conflict, InvalidCommand
from registry.mesh.compile import Settings, proxy_watch_keys
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    compile_proxy,
    proxy,
    root,
    service,
    set_roots,
    stamp,
)
from tests.support.control_plane.proxy_world import self_signed

ENDS = "2001-09-09T01:46:41Z"  # 1,000,000,001 s
NOW_MS = 1_000_000_000_000
KEY = "dc1/n1/orders-1"


def experiment(name: str = "exp1", on: str = "orders", *stop_if: str, ends: str = ENDS) -> Experiment:
    rule = FaultRule(name=name, abort=Abort(http_status=503), ends_at=ends)
    return Experiment(
        name, on, experiments.encode_fault(rule), rule.ends_unix_ms, stop_if=stop_if, owner="me"
    )


@pytest.fixture
def world() -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(NOW_MS), [root(certificate_der=self_signed())], 0))
    world.register(service("orders-1", "orders"), proxy("orders-1", "orders"))
    return world


def start(world: MemoryCatalog, row: Experiment, now_ms: int = NOW_MS) -> None:
    world.do(experiments.start_experiment(stamp(now_ms), row))


def end(
    world: MemoryCatalog, *names: str, reason: str = "stopped", index: int = 0, now_ms: int = NOW_MS
) -> str:
    endings = [(name, index) for name in names]
    return world.attempt(experiments.end_experiments(stamp(now_ms), endings, reason)).answer.value


def faults(world: MemoryCatalog) -> list[tuple[str, int]]:
    found = compile_proxy(world.state, KEY, Settings(default_allow=False))["proxy"].proxy.faults
    return [(it.name, it.ends_unix_ms) for it in found]


def test_fault_is_in_sidecar_config_until_experiment_ends(world: MemoryCatalog) -> None:
    start(world, experiment())
    assert faults(world) == [("exp1", NOW_MS + 1000)]
    assert end(world, "exp1", "another") == "exp1"
    assert faults(world) == []
    row = world.state[EXPERIMENTS].get(("exp1",))
    assert row is not None
    assert (row.started_ms, row.ended_ms, row.reason, row.owner) == (NOW_MS, NOW_MS, "stopped", "me")
    assert end(world, "exp1") == "", "it has ended already"


def test_experiment_wakes_only_sidecars_of_its_service(world: MemoryCatalog) -> None:
    key = watch_experiments_on("orders")
    assert key in proxy_watch_keys(world.state, KEY)
    assert world.attempt(experiments.start_experiment(stamp(NOW_MS), experiment())).touched >= {key}
    other = world.attempt(experiments.start_experiment(stamp(NOW_MS), experiment("exp2", "audit")))
    assert key not in other.touched


def test_running_experiment_names_are_unique(world: MemoryCatalog) -> None:
    start(world, experiment())
    with pytest.raises(Conflict, match="runs already: stop it"):
        start(world, experiment())
    first = world.state[EXPERIMENTS].get(("exp1",))
    end(world, "exp1")
    start(world, experiment())
    again = world.state[EXPERIMENTS].get(("exp1",))
    assert first and again and again.indexes.create > first.indexes.create
    assert end(world, "exp1", index=first.indexes.create) == "", "who decided by the first leaves the second"
    assert end(world, "exp1", index=again.indexes.create) == "exp1"


@pytest.mark.parametrize(
    ("row", "says"),
    [
        (experiment("a b"), "Name"),
        (experiment("exp1", "a/b"), "Service"),
        (experiment("exp1", "orders", "error-rate"), "write error-rate>5%"),
        (experiment("exp1", "orders", *["p99>1s"] * 9), "8 conditions"),
        (experiment(ends="2001-09-09T01:46:40Z"), "too short"),
        (experiment(ends="2001-09-11T01:46:40Z"), "ends by itself within 24 hours"),
        (replace(experiment(), fault=b"{"), "unexpected end of data"),
        (replace(experiment(), fault=experiment().fault.replace(b":503", b": 503")), "canonical"),
        (replace(experiment(), name="exp2"), "another name"),
    ],
)
def test_invalid_experiment_is_rejected(world: MemoryCatalog, row: Experiment, says: str) -> None:
    with pytest.raises(InvalidCommand, match=says):
        start(world, row)


def test_experiment_count_is_limited(world: MemoryCatalog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.catalog.tables.experiments.EXPERIMENTS_PER_SERVICE_MAX", 2)
    monkeypatch.setattr("registry.catalog.tables.experiments.EXPERIMENTS_MAX", 3)
    for name in ("exp1", "exp2"):
        start(world, experiment(name))
    with pytest.raises(InvalidCommand, match="2 experiments run on orders"):
        start(world, experiment("exp3"))
    start(world, experiment("exp3", "audit"))
    with pytest.raises(InvalidCommand, match="3 experiments run"):
        start(world, experiment("exp4", "users"))
    end(world, "exp1")
    start(world, experiment("exp4", "users"))
    assert [it.name for it in world.state[EXPERIMENTS].values()] == ["exp2", "exp3", "exp4"]


def test_ended_experiments_are_kept_for_an_hour(world: MemoryCatalog) -> None:
    start(world, experiment())
    over = NOW_MS + RETENTION_MS
    end(world, "exp1")
    world.do(expire(stamp(over - 1)))
    assert ("exp1",) in world.state[EXPERIMENTS]
    assert is_expiry_due(world.state, over)
    world.do(expire(stamp(over)))
    assert ("exp1",) not in world.state[EXPERIMENTS]


def test_experiments_survive_snapshot(world: MemoryCatalog) -> None:
    start(world, experiment("exp1", "orders", "error-rate>5%"))
    start(world, experiment("exp2", "audit"))
    end(world, "exp2")
    found = decode(encode(world.state))
    assert list(found[EXPERIMENTS].values()) == list(world.state[EXPERIMENTS].values())
