"""Several instances of one service on a machine: which one a command means, and that it spares the others."""

import json

import pytest

from tests.weft_cli.commands.test_enable import drop_ins, files_of, guarded, machine, operator, units
from weft.api_client.instances import remove_instance
from weft.kernel.errors import EnvironmentProblem, Unavailable
from weft.protocol.supervised import DRAIN_REASON
from weft_cli.program import run
from weft_cli.units import proxies, records
from weft_cli.units.settings_files import parse_env_file
from weft_doctor.remedies import Remedies
from weft_instance.supervisor.instance import Instance, Registration
from weft_instance.supervisor.updates import Reply, UpdateOutcome

__all__ = ["guarded", "machine", "operator", "units"]
pytestmark = pytest.mark.usefixtures("machine", "operator")
FIRST, SECOND = "--port 9001 --unit orders@1", "--port 9002 --unit orders@2"


def enable(*runs):
    for flags in runs:
        assert run(["enable", "orders", *flags.split()]) == 0


def instances():
    return [(record.key, record.id, record.port) for record in records.enabled()]


@pytest.mark.parametrize(
    ("first", "second", "added"),
    [
        (FIRST, SECOND, ("orders@orders-9002", "orders-9002", 9002)),
        ("--port 9001", "--port 9002 --id b", ("orders@b", "b", 9002)),
        ("--port web=9001 --port admin=9002", "--port web=9002 --id b", ("orders@b", "b", 9002)),
        ("--unit orders@1", "--unit orders@2 --id b", ("orders@b", "b", 0)),
    ],
)
def test_second_instance_leaves_the_first_alone(machine, units, capsys, first, second, added):
    enable(first)
    before, files, tied = instances(), files_of(machine), drop_ins(machine)
    enable(second)
    assert instances() == [*before, added]
    assert files.items() <= files_of(machine).items() and tied.items() <= drop_ins(machine).items()
    assert files_of(machine)[f"{added[0]}.token"] == files["orders.token"]
    assert {"weft-service@orders.service", f"weft-service@{added[0]}.service"} <= units.running
    capsys.readouterr()
    units.jobs.clear()
    enable(first, second)
    assert capsys.readouterr().out.count("\nunchanged\n") == 2
    assert not units.jobs


@pytest.mark.parametrize(
    ("again", "changed", "warns"),
    [
        ("--port 9002", ("orders-9002", 9002), True),
        ("--port 9002 --unit orders@1", ("orders-9002", 9002), True),
        ("--port 9002 --unit orders@1 --id b", ("b", 9002), True),
        ("--port 9001 --unit other --id b", ("b", 9001), True),
        ("--port 9001 --unit other", ("orders-9001", 9001), False),
    ],
)
def test_run_that_changes_an_instance_adds_none(capsys, again, changed, warns):
    enable(FIRST, again)
    assert instances() == [("orders", *changed)]
    assert ("this replaces orders-9001 at port 9001" in capsys.readouterr().err) == warns


def test_further_instance_keeps_its_id(capsys):
    enable(FIRST, SECOND, "--port 9003 --unit orders@2")
    before = instances()
    assert before[1] == ("orders@orders-9002", "orders-9002", 9003)
    for flags, code, advice in (
        ("--port 9003 --id b", 1, "weft disable orders --id orders-9002"),
        ("--port 9002 --unit orders@3", 2, "its own --id"),
        ("--port 9004 --id ../b", 2, "names its unit"),
    ):
        assert run(["enable", "orders", *flags.split()]) == code
        assert advice in capsys.readouterr().err
    assert instances() == before


def test_unit_of_further_instance_runs_the_service(machine, monkeypatch):
    enable(FIRST, SECOND)
    for name, value in parse_env_file(files_of(machine)["orders@orders-9002.env"]).items():
        monkeypatch.setenv(name, value)
    given = []
    monkeypatch.setattr("weft_cli.commands.sidecar.run_instance", lambda *words: given.extend(words))
    assert run(["sidecar", "--service", "orders@orders-9002"]) == 0
    assert (given[1], given[-1]["id"], given[-1]["port"]) == ("orders", "orders-9002", 9002)


def test_instances_of_a_service_share_no_proxy_and_move_only_when_told(machine, units, capsys):
    def places():
        return [proxies.of(record.key) for record in records.enabled()]

    enable(FIRST, SECOND)
    before = files_of(machine)
    units.running.clear()
    assert places() == ["main", "main-2"]
    for typed, code, wanted in (
        ("--proxy none", 2, ["main", "main-2"]),
        ("--proxy ../a --id orders-9002", 2, ["main", "main-2"]),
        ("--proxy main --id orders-9002", 1, ["main", "main-2"]),
        (f"{SECOND} --proxy main", 1, ["main", "main-2"]),
        ("--proxy none --id orders-9001", 0, ["none", "main-2"]),
        ("--proxy main --id orders-9002", 0, ["none", "main"]),
        (FIRST, 0, ["none", "main"]),
    ):
        assert (run(["enable", "orders", *typed.split()]), places()) == (code, wanted), typed
        assert files_of(machine) == before
    assert run(["disable", "orders"]) == 0
    assert not list(machine.rglob("weft-proxy.conf"))


def test_disable_removes_one_instance_or_all(machine):
    enable(FIRST, SECOND)
    both = instances()
    assert run(["disable", "orders", "--id", "orders-9001"]) == 0
    assert instances() == both[1:]
    assert drop_ins(machine).keys() == {"orders@2.service.d", "weft-traffic@orders@orders-9002.service.d"}
    enable(FIRST)
    assert instances() == both
    assert run(["disable", "orders"]) == 0
    assert files_of(machine) == drop_ins(machine) == {}


@pytest.fixture
def stopped(operator):
    """Returns a function that enables orders-9001, and stops it with one of its ids in maintenance."""

    def stop(held="orders-9001", reason="disk"):
        enable(FIRST)
        supervisor = Registration(operator, Instance("orders", "orders-9001", 9001))
        supervisor.register()
        operator.call("PUT", f"/v1/agent/service/maintenance/{held}", {"enable": "true", "reason": reason})
        if reason != DRAIN_REASON:
            supervisor.deregister()
        assert in_maintenance(operator) == {held: reason}

    yield stop
    for row in operator.get("/v1/agent/services").values():
        if row["Service"] == "orders":
            remove_instance(operator, row["ID"])


def in_maintenance(api):
    checks = api.get("/v1/agent/checks").values()
    return {it["ServiceID"]: it["Notes"] for it in checks if it["Type"] == "maintenance"}


def lose_agent(monkeypatch):
    def refuse(*_):
        raise Unavailable("no agent answers")

    monkeypatch.setattr("weft_cli.commands.enable_maintenance.maintenance_reasons", refuse)


@pytest.mark.parametrize("held", ["orders-9001", "orders-9001-sidecar-proxy"])
def test_disable_removes_an_instance_that_stayed_for_its_maintenance(operator, stopped, held):
    stopped(held)
    assert run(["disable", "orders"]) == 0
    assert "orders-9001" not in operator.get("/v1/agent/services")


def test_disable_without_servers_fails(operator, stopped, monkeypatch, capsys):
    stopped()
    outage = Unavailable("No known Consul servers")
    monkeypatch.setattr("weft_instance.supervisor.instance.Registration.detect_outage", lambda _: outage)
    assert run(["disable", "orders"]) == 1
    assert "the catalog may list orders-9001" in capsys.readouterr().err


def test_disable_without_agent_prints_the_command_that_finishes_it(operator, stopped, monkeypatch, capsys):
    stopped()
    lose_agent(monkeypatch)
    capsys.readouterr()
    assert run(["disable", "orders", "--format", "json"]) == 1
    said = capsys.readouterr()
    assert json.loads(said.out)["MayStillBeListed"]
    assert run(said.err.partition("until you run: weft ")[2].split()) == 0
    assert "orders-9001" not in operator.get("/v1/agent/services")


@pytest.mark.parametrize("held", ["orders-9001", "orders-9001-sidecar-proxy"])
@pytest.mark.parametrize(("flags", "new"), [("--port 9002", "orders-9002"), ("--port 9001 --id b", "b")])
def test_replacement_is_in_maintenance_before_it_starts(operator, units, stopped, held, flags, new):
    stopped(held)
    at_start = {}

    def start():
        at_start.update(in_maintenance(operator))
        Registration(operator, Instance("orders", new, 9002)).register()

    units.on_start = start
    enable(flags)
    assert at_start[new] == "disk"
    assert in_maintenance(operator) == {new: "disk"}
    assert "orders-9001" not in operator.get("/v1/agent/services")


def test_drain_is_not_carried_over(operator, stopped):
    stopped(reason=DRAIN_REASON)
    enable("--port 9002")
    assert "orders-9002" not in in_maintenance(operator)


def test_other_address_of_the_same_agent_keeps_the_maintenance(operator, stopped):
    stopped()
    enable(f"{FIRST} --http-addr {operator.registry.replace('127.0.0.1', 'localhost')}")
    assert in_maintenance(operator) == {"orders-9001": "disk"}


@pytest.mark.parametrize("has_agent", [True, False])
def test_failed_replacement_leaves_the_old_instance(operator, units, stopped, monkeypatch, has_agent):
    def fail():
        raise EnvironmentProblem("it does not start")

    stopped()
    if has_agent:
        units.on_start = fail
    else:
        lose_agent(monkeypatch)
    assert run(["enable", "orders", "--port", "9002"]) == 1
    assert instances() == [("orders", "orders-9001", 9001)]
    assert in_maintenance(operator) == {"orders-9001": "disk"}


def test_await_service_waits_for_all_instances_or_the_named_one(monkeypatch, capsys):
    def answer(state_dir, _):
        return Reply(UpdateOutcome.APPLIED, waits_for="" if state_dir.name == "orders" else "nothing listens")

    enable(FIRST, SECOND)
    monkeypatch.setattr("weft_cli.commands.unit.ask", answer)
    monkeypatch.setattr("weft_cli.commands.unit.ADMIT_S", 0)
    assert run(["unit", "await-service", "orders", "--id", "orders-9001"]) == 0
    assert run(["unit", "await-service", "orders"]) == 1
    assert "orders-9002 gets no calls" in capsys.readouterr().err


def test_doctor_names_the_unit_of_each_instance():
    names = ("weft-service@orders", "weft-service@orders@b")
    assert tuple(Remedies("vm1", units=names).unit_of("orders", it) for it in "ab") == names
