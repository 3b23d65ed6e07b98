"""Which ports `weft enable` closes, and whom it admits at the upstreams."""

import socket
from unittest.mock import Mock

import pytest

from tests.support.processes import free_port
from tests.support.refusals import id_in
from tests.weft_cli.commands.test_enable import machine, units
from weft.kernel.errors import EnvironmentProblem
from weft_cli.commands import enable_ports
from weft_cli.program import run
from weft_cli.units import ports, records
from weft_doctor.ports import check_ports
from weft_instance.ports import holder

__all__ = ["machine", "units"]


@pytest.fixture
def port(machine):
    """It listens on all addresses."""
    with socket.create_server(("0.0.0.0", number := free_port())):
        yield number


@pytest.fixture
def in_use(monkeypatch):
    monkeypatch.setattr(enable_ports, "ports_in_use", lambda numbers: numbers)


def test_private_ports_are_closed_until_they_are_public_or_disabled(machine, port, capsys):
    flags = ["enable", "web", "--port=http=80", f"--port=admin={port}"]
    assert run(flags) == 0
    assert f"closed to other machines: port 80, {port}" in capsys.readouterr().err
    assert run(flags) == 0
    assert capsys.readouterr() == ("Enabled: web, as web-80\nunchanged\n", "")
    assert run([*flags, "--public-port=http"]) == 0
    assert ports.closed("web") == {port}
    run(["disable", "web"])
    assert not [*machine.rglob("*ports*")]


def test_weft_dev_closes_and_refuses_nothing(port, in_use, monkeypatch):
    monkeypatch.setattr(enable_ports, "is_dev_mesh", lambda _: True)
    assert run(["enable", "web", f"--port={port}"]) == 0
    assert not ports.closed("web")


def test_port_in_use_is_closed_only_with_the_id(machine, port, in_use, capsys):
    assert run(["enable", "web", f"--port={port}"]) == 1
    accept = id_in(capsys.readouterr().err)
    assert not records.enabled() and not ports.closed("web")
    assert run(["enable", "other", f"--port={port}", "--accept", accept]) == 1
    assert run(["enable", "web", f"--port={port}", "--accept", accept]) == 0
    assert ports.closed("web") == {port}


def test_port_of_a_permissive_service_is_never_closed_meanwhile(port, in_use, units, monkeypatch):
    monkeypatch.setattr(enable_ports, "_is_permissive", lambda *_: True)
    assert run(["enable", "web", f"--port={port}"]) == 0
    assert units.holder_requests == [("web", {port})]


def test_open_port_that_cannot_be_closed_is_refused(port, units, capsys):
    units.holder_problem = "the package nftables is not installed"
    assert run(["enable", "web", f"--port={port}"]) == 1
    said = capsys.readouterr().err
    assert f"127.0.0.1, or pass --public-port {port} " in said and units.holder_problem in said
    assert not records.enabled() and not ports.closed("web")
    assert run(["enable", "web", f"--port={free_port()}"]) == 0


def test_failed_start_leaves_no_port_closed(port, units):
    units.on_start = Mock(side_effect=EnvironmentProblem("it fails"))
    assert run(["enable", "web", f"--port={port}"]) == 1
    assert not ports.closed("web")


def test_port_of_the_last_release_is_closed_only_by_the_command_that_doctor_names(
    port, in_use, machine, capsys
):
    flags = ["enable", "web", f"--port={port}", "--tag=v1"]
    assert run([*flags, "--accept", ports.closing_id("web", [port])]) == 0
    ports.remove("web")
    stored = records.variables("web")
    capsys.readouterr()
    assert run(flags) == 0
    assert capsys.readouterr().out.endswith("unchanged\n") and not ports.closed("web")
    ((step,),) = (finding.remedy for finding in check_ports("vm") if finding.remedy)
    assert run(step.command.split()[1:]) == 0
    assert ports.closed("web") == {port} and records.variables("web") == stored


@pytest.mark.parametrize(
    ("properties", "flags", "admitted"),
    [
        ({"User": "1001"}, [], "1001"),
        ({"User": "1001"}, ["--upstream-user=1002"], "1001 1002"),
        ({"User": "1001"}, ["--upstream-user=*"], "* 1001"),
        ({"User": "root"}, [], ""),
        ({"User": ""}, [], ""),
        ({"User": "1001", "DynamicUser": "yes"}, [], ""),
    ],
)
def test_upstreams_admit_the_units_fixed_user(machine, units, properties, flags, admitted):
    units.properties = {("shop.service", name): value for name, value in properties.items()}
    assert run(["enable", "web", "--unit=shop", *flags]) == 0
    assert records.variables("web").get("WEFT_UPSTREAM_USER", "") == admitted
    assert (holder.UNIT in units.running) == admitted.startswith("1001")


def test_later_run_neither_restricts_an_open_instance_nor_opens_a_restricted_one(machine, units):
    def admitted(*flags):
        assert run(["enable", "web", *flags]) == 0
        return records.variables("web").get("WEFT_UPSTREAM_USER", "")

    units.properties = {("shop.service", "User"): "1001"}
    assert admitted() == admitted("--unit=shop") == ""
    assert admitted("--unit=shop", "--upstream-user=1002") == "1001 1002"
    assert admitted("--unit=shop") == admitted() == "1001"
