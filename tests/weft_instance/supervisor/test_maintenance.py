"""An operator's maintenance outlasts the instance's processes. A drain does not."""

import pytest

from tests.support.real_processes.dev import running_dev
from weft.api_client.client import ApiClient
from weft_cli.program import run
from weft_instance.supervisor.gateway_instance import Gateway
from weft_instance.supervisor.instance import Instance, Registration

DB = Instance("db", "db-1", 5432)
INGRESS = Gateway("ingress", "ingress-1", sidecar_port=8443, kind="ingress-gateway")


@pytest.fixture
def dev():
    with running_dev() as dev:
        yield dev


def started(dev, instance=DB):
    registration = Registration(ApiClient(dev.http), instance)
    registration.register()
    return registration


def maint(dev, *words, instance=DB):
    assert run(["maint", *words, "--service", instance.id, "--http-addr", dev.http]) == 0


def reasons(dev):
    checks = dev.ok("GET", "/v1/agent/checks").values()
    return {check["ServiceID"]: check["Notes"] for check in checks if check["Type"] == "maintenance"}


@pytest.mark.parametrize("instance", [DB, INGRESS], ids=["service", "gateway"])
@pytest.mark.parametrize("is_killed", [False, True])
def test_maintenance_lasts_through_restart_until_operator_ends_it(dev, instance, is_killed):
    first = started(dev, instance)
    maint(dev, "--enable", "--reason=bad disk", instance=instance)
    first.enter_maintenance()
    if not is_killed:
        first.deregister()
    second = started(dev, instance)
    assert reasons(dev)[instance.id] == "bad disk"
    maint(dev, "--disable", instance=instance)
    second.deregister()
    assert dev.ok("GET", "/v1/agent/services") == {}


def test_instance_that_stops_in_maintenance_fails_its_check(dev):
    registration = started(dev)
    registration.report_health(is_healthy=True, note="")
    maint(dev, "--enable")
    registration.deregister()
    maint(dev, "--disable")
    assert dev.passing("db") == []


def test_drain_ends_with_its_supervisor(dev):
    started(dev).enter_maintenance()
    second = started(dev)
    assert reasons(dev) == {}
    second.enter_maintenance()
    second.deregister()
    assert dev.ok("GET", "/v1/agent/services") == {}


def test_maintenance_that_begins_during_a_drain_outlasts_it(dev):
    registration = started(dev)
    drained = registration.ids_in_use()
    registration.enter_maintenance()
    maint(dev, "--enable", "--reason=bad disk")
    registration.end_maintenance(drained)
    assert reasons(dev) == dict.fromkeys(DB.ids, "bad disk")
