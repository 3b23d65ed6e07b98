"""What `weft drain --help` says to type takes an instance out of use and brings it back."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.real_processes.dev import Dev, running_dev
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


@pytest.mark.parametrize(
    ("left", "flags", "state", "remainder"),
    [
        (1, ["--keep"], "in maintenance", "1 request is still open"),
        (2, ["--keep"], "in maintenance", "2 requests are still open"),
        (1, [], "deregistered", "1 request was cut off"),
        (None, ["--keep"], "in maintenance", "the sidecar has not reported how many requests are open"),
        (None, [], "deregistered", "the sidecar has not reported how many requests are open"),
        (0, ["--keep"], "in maintenance", ""),
    ],
)
def test_last_line_says_what_a_timeout_left_open(dev, monkeypatch, capsys, left, flags, state, remainder):
    dev.register({"ID": "busy-1", "Name": "busy", "Port": 9003, "Connect": {"SidecarService": {}}})
    monkeypatch.setattr(drain_command, "_await_drained", lambda *_: left)
    assert run(["drain", "busy-1", *flags, "--http-addr", dev.http]) == 0
    timeout = remainder and f"; the drain timed out after 30 s, and {remainder}"
    assert capsys.readouterr().out.splitlines()[-1] == f"busy-1 is {state}{timeout}"
