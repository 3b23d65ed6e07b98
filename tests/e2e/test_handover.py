"""A sidecar is replaced by another process while it carries calls, and nobody notices."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from sidecar.lifecycle.reload import reload
from tests.e2e.load import calling
from tests.e2e.loaded_mesh import PATIENCE_S, everything, world
from tests.support.real_processes.dev_mesh import HOST, has_cached, in_thread
from tests.support.waiting import until
from weft.kernel.errors import EnvironmentProblem


async def test_five_hot_restarts_under_load_fail_no_request(tmp_path: Path) -> None:
    async with world(tmp_path) as there, everything(there) as (load, http_load, streams):
        for upgraded in (there.web, there.orders, there.web, there.shop, there.web):
            before = len(load.outcomes), http_load.answered
            await there.replace(upgraded)
            await until(
                lambda: len(load.outcomes) > before[0] + 50 and http_load.answered > before[1] + 50,  # noqa: B023
                "calls go on",
            )
        assert there.web.is_ready()
    assert load.failed == []
    assert http_load.failed == []
    assert [it for it in streams if it] == []
    assert len(streams) >= 8 and http_load.answered > 500


async def test_sigusr2_triggers_hot_restart(tmp_path: Path) -> None:
    """As a service manager's reload does, whose main process it then is."""
    async with world(tmp_path) as there:
        old = there.web.running
        async with calling(there.web.to("orders"), callers=2) as load:
            await load.served_by({there.orders.id})
            old.signal(signal.SIGUSR2)
            await until(lambda: old.exit_code is not None, "the old one drains", PATIENCE_S)
            assert old.exit_code == 0, old.said()
            count = len(load.outcomes)
            await until(lambda: len(load.outcomes) > count + 50, "calls go on")
        assert load.failed == []
        there.mesh.processes.forget(old)
        (pid,) = map(int, re.findall(r'"pid":(\d+),"event":"hot restart started"', old.log.read_text()))
        assert there.web.is_ready()
        os.kill(pid, signal.SIGTERM)
        await until(lambda: not Path(f"/proc/{pid}/exe").exists(), "it ends on SIGTERM", PATIENCE_S)
        assert not (there.state(there.web) / "handover.sock").exists()


async def test_hot_restart_passes_environment_to_new_process_and_reports_result(tmp_path: Path) -> None:
    async with world(tmp_path) as there, calling(there.web.to("orders"), callers=2) as load:
        await load.served_by({there.orders.id})
        old, state = there.web.running, there.state(there.web)
        with pytest.raises(EnvironmentProblem, match="exited before it was ready"):
            await in_thread(reload, state, {**os.environ, "PYTHONHOME": "/nowhere"})
        assert old.exit_code is None and there.web.is_ready()
        command = [
            sys.executable, "-m", "weft", "sidecar", "--reload", "--state-dir", str(state),
            "--credential", str(there.web.credential_path),
        ]  # fmt: skip
        environment = {**os.environ, "WEFT_LOG_LEVEL": "debug"}
        await in_thread(lambda: subprocess.run(command, env=environment, check=True, timeout=PATIENCE_S))
        pid = int(re.findall(r'"pid":(\d+),"event":"hot restart started"', old.log.read_text())[-1])
        got = await in_thread(Path(f"/proc/{pid}/environ").read_bytes)
        assert b"WEFT_LOG_LEVEL=debug" in got.split(b"\0")
        await until(lambda: old.exit_code is not None, "the old one drains", PATIENCE_S)
        count = len(load.outcomes)
        await until(lambda: len(load.outcomes) > count + 50, "calls go on")
        assert load.failed == []
        there.mesh.processes.forget(old)
        os.kill(pid, signal.SIGTERM)
        await until(lambda: not Path(f"/proc/{pid}/exe").exists(), "it ends on SIGTERM", PATIENCE_S)


@pytest.mark.parametrize("flags", [("--admin-address", "192.0.2.1:1"), ("--registry", "127.0.0.1:1")])
async def test_failed_hot_restart_leaves_old_sidecar_serving(tmp_path: Path, flags: tuple[str, str]) -> None:
    """It has the sockets, and does not come to serve: wrong flags, or killed while it asks the registry."""
    async with world(tmp_path) as there, calling(there.web.to("orders"), callers=2) as load:
        await load.served_by({there.orders.id})
        old = there.web.running
        cached = there.state(there.web) / "config"
        await until(lambda: has_cached(cached.parent, there.web), "its newest configuration is on disk")
        cached.unlink()  # with it, it would serve without the registry
        await in_thread(there.start, there.web, "--takeover", *flags)
        new = there.web.running
        there.web.sidecar = old
        if flags[0] == "--registry":
            await until(lambda: "failed to reach the registry" in new.said(), "it asks")
            new.kill()
        await until(lambda: new.exit_code is not None, "it ends")
        there.mesh.processes.forget(new)
        count = len(load.outcomes)
        await until(lambda: len(load.outcomes) > count + 50, "calls go on")
        assert old.exit_code is None and there.web.is_ready()
        await there.replace(there.web)
    assert load.failed == []


async def test_takeover_flag_starts_normally_when_no_sidecar_is_running(tmp_path: Path) -> None:
    async with world(tmp_path, "--takeover") as there:
        assert there.web.is_ready()
        assert HOST in there.web.to("orders")
