"""Another build replaces a shared proxy once, and takes its instances one by one."""

import os
import signal
import sys
from pathlib import Path

import pytest

from bench import procfs
from tests.e2e.shared_proxy.machine import Echo, running_machine, statuses
from tests.support.waiting import eventually


def install(folder, version, program="from weft.cli import main; main()"):
    """A build is told by its prefix, so a link to this environment is another one."""
    (folder / version).symlink_to(sys.prefix)
    script = folder / f"weft-{version}"
    script.write_text(f"#!{folder / version}/bin/{Path(sys.executable).name}\n{program}\n")
    script.chmod(0o755)
    (folder / "weft").unlink(missing_ok=True)
    (folder / "weft").symlink_to(script)
    return (str(folder / "weft"),)


@pytest.mark.parametrize("count", [2, pytest.param(9, marks=pytest.mark.long)])
def test_upgrade_replaces_the_proxy_once_and_keeps_calls_and_connections(tmp_path, count):
    names = [f"s{number}" for number in range(count)]
    pairs = list(zip(names, names[1:] + names[:1], strict=True))
    with running_machine(tmp_path, install(tmp_path, "old")) as machine:
        for caller, destination in pairs:
            machine.define(caller, [destination, "db"])
        machine.define("db", application=Echo)
        machine.start("db", *names)
        proxy = machine.units.proxies["main"]
        old = proxy.pid
        connections = [machine.connect(name) for name in names]
        with machine.calling(*pairs) as counts:
            install(
                tmp_path,
                "broken",
                "import sys; from weft.cli import main; 'serve-proxy' in sys.argv or main()",
            )
            assert machine.units.reload("db").returncode == 1 and proxy.pid == old
            assert "failed to replace the proxy main" in machine.log("db")
            install(tmp_path, "new")
            for name in ("db", *names):
                machine.reload(name)
        assert statuses(counts) == {200} and all(echoes() for echoes in connections)
        assert (proxy.starts, sorted(proxy.pids)) == (1, sorted({old, proxy.pid})) and proxy.pid != old
        machine.close_connections()
        eventually(lambda: not procfs.is_alive(old), "the old process ends with its last connection")
        assert proxy.starts == 1 and machine.call(*pairs[0]) == 200


@pytest.mark.long
def test_new_process_kills_a_frozen_old_one_whose_instances_then_return(tmp_path):
    with running_machine(tmp_path, install(tmp_path, "old")) as machine:
        for name in "ab":
            machine.define(name, ["b"])
        machine.start(*"ab")
        old = machine.proxy_pid()
        install(tmp_path, "new")
        machine.reload("a")
        os.kill(old, signal.SIGSTOP)
        eventually(lambda: not procfs.is_alive(old), "it is killed")
        machine.await_call("a", "b")
