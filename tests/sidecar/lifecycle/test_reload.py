"""A reload: a successor with another environment, and whether it came to serve."""

import asyncio
import re
import socket
import sys
from functools import partial
from pathlib import Path

import pytest

from sidecar.lifecycle import successor
from sidecar.lifecycle.handover import inherit_sockets
from sidecar.lifecycle.reload import reload
from sidecar.lifecycle.successor import merge_environment
from tests.sidecar.lifecycle.predecessor import Old, asked
from tests.support.waiting import until
from weft.host.private_socket import handover_socket
from weft.host.programs import wait_for_exit
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.releases import too_old


async def test_reload_returns_once_new_process_is_serving(tmp_path: Path) -> None:
    old = Old(tmp_path)
    reloading = asyncio.ensure_future(asyncio.to_thread(reload, tmp_path, {"WEFT_WORKERS": "2"}))
    await until(lambda: old.environment, "a successor is asked for")
    assert old.environment == {"WEFT_WORKERS": "2"}
    heir = await asked(tmp_path)
    assert not reloading.done()
    heir.notify_serving()
    await reloading
    assert old.taken == 1
    await old.close()


async def test_reload_fails_if_new_process_fails_to_start(tmp_path: Path) -> None:
    old = Old(tmp_path)
    old.fails.set_result("it has no port")
    with pytest.raises(EnvironmentProblem, match=r"failed to replace the sidecar at .*: it has no port"):
        await asyncio.to_thread(reload, tmp_path, {"A": "1"})
    (await asked(tmp_path)).notify_serving()
    await until(lambda: old.taken, "it can still be replaced")
    await old.close()


async def test_reload_fails_if_old_sidecar_exits(tmp_path: Path) -> None:
    old = Old(tmp_path)
    reloading = asyncio.ensure_future(asyncio.to_thread(reload, tmp_path, {"A": "1"}))
    await until(lambda: old.environment, "a successor is asked for")
    await old.close()
    with pytest.raises(EnvironmentProblem, match="it exited during the reload"):
        await reloading


async def test_reload_fails_without_running_sidecar(tmp_path: Path) -> None:
    with pytest.raises(EnvironmentProblem, match="no running sidecar"):
        await asyncio.to_thread(reload, tmp_path, {})


async def test_oversized_environment_fails_reload(tmp_path: Path) -> None:
    old = Old(tmp_path)
    with pytest.raises(EnvironmentProblem, match="larger than"):
        await asyncio.to_thread(reload, tmp_path, {"A": "x" * 70_000})
    assert not old.environment
    await old.close()


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    "replace", [partial(reload, environment={}), lambda folder: inherit_sockets(handover_socket(folder))]
)
async def test_sidecar_that_is_too_old_is_told_nothing_and_so_serves_on(tmp_path: Path, replace) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as door:
        door.bind(str(handover_socket(tmp_path).path))
        door.listen()
        replacing = asyncio.ensure_future(asyncio.to_thread(replace, tmp_path))
        conn, _ = await asyncio.to_thread(door.accept)
        with conn:
            conn.send(b'{"names": [], "more": false}')
            with pytest.raises(EnvironmentProblem, match=re.escape(too_old("it"))):
                await replacing
            assert conn.recv(100) == b""


@pytest.mark.parametrize(
    ("does", "why"), [("pass", "exited before it"), ("time.sleep(60)", "was not ready within")]
)
async def test_exited_or_hung_new_process_does_not_block_next_reload(
    monkeypatch: pytest.MonkeyPatch, does: str, why: str
) -> None:
    monkeypatch.setattr(successor, "command", lambda: [sys.executable, "-ISc", f"import time; {does}"])
    monkeypatch.setattr(successor, "READY_TIMEOUT_S", 0.3 if "sleep" in does else 60.0)
    next_one = successor.Successor()
    for _ in range(2):
        running = asyncio.ensure_future(next_one.run())
        await until(lambda: next_one.pid or running.done(), "it is started")  # noqa: B023
        pid = next_one.pid
        assert why in await running
        assert next_one.pid == 0
        if pid:
            await asyncio.wait_for(wait_for_exit(pid), 10)


def test_reloaded_process_gets_new_environment_plus_systemd_variables() -> None:
    ours = {"WEFT_WORKERS": "1", "GONE": "1", "NOTIFY_SOCKET": "/run/n", "CREDENTIALS_DIRECTORY": "/run/c"}
    given = {"WEFT_WORKERS": "2", "NEW": "1", "MAINPID": "7", "JOURNAL_STREAM": "1:2"}
    assert merge_environment(given, ours) == {
        "WEFT_WORKERS": "2",
        "NEW": "1",
        "NOTIFY_SOCKET": "/run/n",
        "CREDENTIALS_DIRECTORY": "/run/c",
    }
    assert merge_environment(None, ours) == ours
