"""What `weft drain --help` says to type takes an instance out of use and brings it back."""

import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.real_processes.dev import Dev, running_dev
from tests.weft_cli.fake_api import FakeRegistry
from weft.protocol.warning_header import WARNINGS
from weft_cli.commands import drain as drain_command
from weft_cli.commands.drain import EPILOG
from weft_cli.program import run

BY_COMMAND, BY_FILE = "typed-1", "written-1"


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    file: Path = tmp_path_factory.mktemp("definitions") / "written.hcl"
    file.write_text(f'service {{ id = "{BY_FILE}"  name = "written"  port = 9001 }}')
    with running_dev("--config-file", str(file)) as found:
        options = ("--name", "typed", "--id", BY_COMMAND, "--port", "9002")
        assert run(["services", "register", *options, "--http-addr", found.http]) == 0
        yield found


def in_use(dev: Dev, instance: str) -> bool:
    return any(row["Service"]["ID"] == instance for row in dev.passing(instance.partition("-")[0]))


@pytest.mark.parametrize("instance", [BY_COMMAND, BY_FILE])
def test_help_example_drains_and_restores_instance(dev: Dev, instance: str) -> None:
    example = EPILOG.partition("\n\n")[0].replace("orders-1", instance).replace("60s", "0s")
    drain, restart, back = (line.strip() for line in example.splitlines() if line.startswith("  "))
    assert run([*shlex.split(drain)[1:], "--http-addr", dev.http]) == 0
    assert restart == f"systemctl restart {instance}"
    assert not in_use(dev, instance)
    assert run([*shlex.split(back)[1:], "--http-addr", dev.http]) == 0
    assert in_use(dev, instance)


def test_reload_restores_drained_instance_from_definition_file(dev: Dev) -> None:
    assert run(["drain", BY_FILE, "--wait", "0s", "--http-addr", dev.http]) == 0
    assert not in_use(dev, BY_FILE)
    dev.ok("PUT", "/v1/agent/reload")
    assert in_use(dev, BY_FILE)


@pytest.fixture
def busy(dev):
    dev.register({"ID": "busy-1", "Name": "busy", "Port": 9003, "Connect": {"SidecarService": {}}})
    yield "busy-1"
    run(["maint", "--disable", "--service=busy-1", "--http-addr", dev.http])


def is_in_maintenance(dev: Dev, instance: str) -> bool:
    return f"_service_maintenance:{instance}" in dev.ok("GET", "/v1/agent/checks")


@pytest.mark.parametrize("flags", [[], ["--keep"]])
@pytest.mark.parametrize(
    ("left", "remainder"),
    [
        (1, "1 request is still open"),
        (2, "2 requests are still open"),
        (None, "the sidecar has not reported how many requests are open"),
    ],
)
def test_timeout_fails_and_keeps_the_instance(dev, busy, monkeypatch, capsys, left, flags, remainder):
    monkeypatch.setattr(drain_command, "_await_drained", lambda *_: left)
    assert run(["drain", busy, *flags, "--http-addr", dev.http]) == 1
    said = capsys.readouterr()
    assert said.out.splitlines()[-1] == "busy-1 is in maintenance"
    assert f"the drain timed out after 30 s, and {remainder}; " in said.err
    assert is_in_maintenance(dev, busy)


@pytest.mark.parametrize(("doubts", "code"), [(["not saved", ""], 0), (["not saved", "not saved"], 1)])
def test_drain_waits_despite_a_doubt_and_fails_if_that_lasts(dev, busy, monkeypatch, doubts, code):
    answers = iter(doubts)
    monkeypatch.setattr(drain_command, "set_maintenance", lambda *_, **__: next(answers))
    monkeypatch.setattr(drain_command, "_await_drained", lambda *_: 0)
    assert run(["drain", busy, "--http-addr", dev.http]) == code
    assert (busy in dev.ok("GET", "/v1/agent/services")) == bool(code)


@pytest.mark.parametrize("flag", ["--enable", "--disable"])
def test_maintenance_that_the_agent_doubts_fails(capsys, flag):
    with closing(FakeRegistry()) as agent:
        agent.answers(b"", headers={WARNINGS: '["no server answers this agent"]'})
        assert run(["maint", flag, "--http-addr", agent.address]) == 1
    said = capsys.readouterr()
    assert not said.out and "no server answers this agent" in said.err
