"""Script checks: programs that really run, and those that must not."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import uvloop

from registry.catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, CheckDefinition
from registry.local_services.errors import InvalidDefinition
from registry.local_services.os_service import probe_os_service
from registry.local_services.probes import Prober
from registry.local_services.scripts import (
    OUTPUT_BYTES_DEFAULT,
    ScriptPolicy,
    check_script_policy,
    run_script,
)
from registry.local_services.status import CheckResult
from tests.registry.local_services.probing import SOON, becomes
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until


@pytest.fixture
async def allowing() -> AsyncIterator[Client]:
    async with running_registry(scripts=ScriptPolicy.ALL) as found:
        yield found


async def run(*args: str, timeout_ms: int = 20_000, output_bytes_max: int = 0) -> CheckResult:
    return await run_script(
        CheckDefinition(args=args, timeout_ms=timeout_ms, output_bytes_max=output_bytes_max)
    )


def alive(pid: int) -> bool:
    """Whether the process runs; one that only waits to be reaped does not."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.mark.parametrize(("code", "status"), [(0, PASSING), (1, WARNING), (2, CRITICAL), (137, CRITICAL)])
async def test_exit_code_determines_status(code: int, status: str) -> None:
    assert await run("/bin/sh", "-c", f"echo told; echo more >&2; exit {code}") == CheckResult(
        status, "told\nmore\n"
    )


def test_scripts_start_without_running_fork_handlers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Those of gRPC, which runs in the same process, end or hang the child now and then."""
    (tmp_path / "systemctl").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path))
    forks: list[int] = []
    os.register_at_fork(before=lambda: forks.append(1))
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        assert runner.run(run("/bin/echo", "told")) == CheckResult(PASSING, "told\n")
        assert runner.run(probe_os_service(CheckDefinition(os_service="a.service"))).status == CRITICAL
    assert not forks


async def test_args_are_not_interpreted_by_shell(tmp_path: Path) -> None:
    outcome = await run("/bin/echo", f"; touch {tmp_path / 'made'}", "$HOME")
    assert outcome == CheckResult(PASSING, f"; touch {tmp_path / 'made'} $HOME\n")
    assert not (tmp_path / "made").exists()


async def test_long_output_keeps_its_tail() -> None:
    outcome = await run("/bin/sh", "-c", "head -c 200000 /dev/zero | tr '\\0' x; echo the end")
    assert outcome.output.startswith(f"Captured {OUTPUT_BYTES_DEFAULT} of 200008 bytes\n...\n")
    assert outcome.output.endswith("xthe end\n")
    assert outcome.output.count("x") == OUTPUT_BYTES_DEFAULT - len("the end\n")


async def test_output_max_size_truncates_output() -> None:
    outcome = await run("/bin/echo", "0123456789", output_bytes_max=4)
    assert outcome.output == "Captured 4 of 11 bytes\n...\n789\n"


@pytest.mark.invariant("probes")
async def test_timeout_kills_process_group(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    outcome = await run(
        "/bin/sh", "-c", f"sleep 600 & echo $! > {pids}; echo $$ >> {pids}; wait", timeout_ms=500
    )
    assert outcome == CheckResult(CRITICAL, "Timed out (0.5s) running check")
    left = [int(text) for text in pids.read_text().split()]
    assert len(left) == 2
    await until(lambda: not any(map(alive, left)))


async def test_background_children_of_script_are_killed(tmp_path: Path) -> None:
    """A child in the background would hold the pipe, and pile up with each interval."""
    pids = tmp_path / "pids"
    outcome = await run("/bin/sh", "-c", f"sleep 600 & echo $! > {pids}; echo done")
    assert outcome == CheckResult(PASSING, "done\n")
    left = int(pids.read_text())
    await until(lambda: not alive(left))


@pytest.mark.invariant("secrets")
async def test_script_check_environment_has_no_agent_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("WEFT_CA_KEY", "WEFT_TOKEN", "CONSUL_HTTP_TOKEN", "CREDENTIALS_DIRECTORY", "NOTIFY_SOCKET"):
        monkeypatch.setenv(name, "hidden")
    monkeypatch.setenv("LC_TIME", "C")
    seen = dict(line.partition("=")[::2] for line in (await run("/usr/bin/env")).output.splitlines())
    assert "hidden" not in seen.values()
    assert (seen["PATH"], seen["LC_TIME"]) == (os.environ["PATH"], "C")


async def test_missing_script_makes_check_critical_and_output_shows_its_path() -> None:
    subject = Prober(ScriptPolicy.ALL)
    definition = CheckDefinition(args=("/no/such/program",))
    outcome = await subject.probe(Check("n", "c", "c", type="script", definition=definition))
    assert outcome.status == CRITICAL
    assert "/no/such/program" in outcome.output


async def test_a_cancelled_script_is_killed(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    task = asyncio.ensure_future(run("/bin/sh", "-c", f"echo $$ > {pid}; sleep 600"))
    await until(lambda: pid.exists() and bool(pid.read_text()))
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not alive(int(pid.read_text()))


@pytest.mark.invariant("probes")
def test_script_policy_distinguishes_local_and_remote() -> None:
    for local in (False, True):
        with pytest.raises(InvalidDefinition, match=r"^Scripts are disabled on this agent; to enable"):
            check_script_policy(ScriptPolicy.OFF, local=local)
        check_script_policy(ScriptPolicy.ALL, local=local)
    check_script_policy(ScriptPolicy.LOCAL, local=True)
    with pytest.raises(InvalidDefinition, match="from remote calls"):
        check_script_policy(ScriptPolicy.LOCAL, local=False)


@pytest.mark.invariant("probes")
async def test_api_rejects_script_checks_unless_enabled(client: Client) -> None:
    check = {"Name": "c", "Args": ["/bin/true"], "Interval": "1s"}
    for path, body in (
        ("/v1/agent/check/register", check),
        ("/v1/agent/service/register", {"Name": "web", "Check": check}),
    ):
        status, _, text = await client.call("PUT", path, body)
        assert status == 400
        assert text.startswith(b"Scripts are disabled on this agent"), text
    assert await client.get("/v1/agent/services") == {}


@pytest.mark.invariant("probes")
async def test_catalog_api_rejects_script_checks(allowing: Client) -> None:
    """Whoever may write a node's rows must not run programs there."""
    row = {"Name": "c", "CheckID": "c", "Type": "script", "Definition": {"Args": ["/bin/true"]}}
    body = {"Node": "n1", "Address": "127.0.0.1", "Check": row}
    status, _, text = await allowing.call("PUT", "/v1/catalog/register", body)
    assert (status, b"must be registered with their agent" in text) == (400, True)
    step = [{"Check": {"Verb": "set", "Check": row | {"Node": "n1"}}}]
    status, _, text = await allowing.call("PUT", "/v1/txn", step)
    assert (status, b"must be registered with their agent" in text) == (400, True)


async def test_stored_script_check_does_not_run_once_scripts_are_disabled() -> None:
    subject = Prober()
    definition = CheckDefinition(args=("/bin/true",))
    outcome = await subject.probe(Check("n", "c", "c", type="script", definition=definition))
    assert outcome.status == CRITICAL
    assert "Scripts are disabled" in outcome.output


async def test_script_check_status_tracks_exit_code(allowing: Client, tmp_path: Path) -> None:
    code = tmp_path / "code"
    code.write_text("0")
    args = ["/bin/sh", "-c", f"exit $(cat {code})"]
    await allowing.register({"Name": "web", "Check": {"Args": args, **SOON}})
    await becomes(allowing, "service:web", PASSING)
    code.write_text("1")
    await becomes(allowing, "service:web", WARNING)
    code.write_text("3")
    await becomes(allowing, "service:web", CRITICAL)
    assert (await allowing.get("/v1/agent/checks"))["service:web"]["Type"] == "script"
