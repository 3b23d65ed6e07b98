"""No process of Weft imports from the working directory, which the application's user may write."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.processes import Child, children, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft.host.import_path import without_working_directory
from weft.kernel.files import write_private

SCRIPT, MODULE = (str(Path(sys.executable).with_name("weft")),), (sys.executable, "-m", "weft")
MAIN = (sys.executable, "-c", "import sys; from weft.cli import main; sys.exit(main())")
LIBRARIES = ("queue", "signal", "json", "click", "structlog", "lib/asyncio")
# Python imports these before the first line of Weft. So only the processes that Weft starts can be kept safe.
EARLY = ("sitecustomize", "types", "re", "weft", "sidecar")


def plant(project: Path, names: tuple[str, ...]) -> None:
    (project / "lib").mkdir(exist_ok=True)
    for name in names:
        (project / f"{name}.py").write_text(f"open({str(project / 'ran')!r}, 'a').write({name!r} + ' ')")


def ran(project: Path) -> str:
    return (project / "ran").read_text() if (project / "ran").exists() else ""


def started(project: Path, *command: str, path: str = "") -> Child:
    return Child(command, cwd=project, env=os.environ | {"PYTHONPATH": path}, stdout=subprocess.PIPE)


def has_written(project: Path, name: str) -> None:
    eventually(lambda: (project / name).exists() or ran(project), f"there is a file {name}")
    assert not ran(project)


@pytest.fixture(scope="module")
def dev():
    with running_dev() as dev:
        yield dev


@pytest.mark.parametrize("weft", [SCRIPT, MODULE], ids=["script", "module"])
@pytest.mark.parametrize("path", ["", ":/nowhere", ".:lib", "{project}"])
def test_cli_does_not_import_from_cwd(tmp_path, weft, path):
    plant(tmp_path, LIBRARIES)
    with started(tmp_path, *weft, "redirect", "--help", path=path.format(project=tmp_path)) as process:
        process.communicate()
    assert (ran(tmp_path), process.exit_code) == ("", 0)


def test_cli_runs_in_deleted_cwd(tmp_path):
    (tmp_path / "gone").mkdir()
    command = ["sh", "-c", 'rmdir "$PWD" && exec "$@"', "-", *SCRIPT, "--version"]
    assert subprocess.check_output(command, cwd=tmp_path / "gone").startswith(b"weft ")


def test_child_pythonpath_drops_cwd_unless_it_contains_weft(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    given = {"A": "b", "PYTHONPATH": f":/opt/libraries:.:lib:{tmp_path}"}
    assert without_working_directory(given) == {"A": "b", "PYTHONPATH": "/opt/libraries"}
    assert without_working_directory({"PYTHONPATH": "."}) == {}
    monkeypatch.chdir(PROJECT)
    assert without_working_directory({"PYTHONPATH": ".:tests"}) == {"PYTHONPATH": "."}


@pytest.mark.parametrize("weft", [SCRIPT, MODULE, MAIN], ids=["script", "module", "main"])
def test_weft_run_subprocesses_do_not_import_from_cwd(dev, tmp_path, weft):
    flags = ("--http-addr", dev.http, "--service", "job", "--workers", "2", sidecar_port_flag())
    application = ("sh", "-c", 'echo "$PYTHONPATH" > path.new; mv path.new path; exec sleep 100')
    plant(tmp_path, ("queue", "structlog"))
    with started(tmp_path, *weft, "run", *flags, "--", *application, path=":.") as run:
        has_written(tmp_path, "path")
        assert (tmp_path / "path").read_text() == ":.\n", "the application keeps its path"
        plant(tmp_path, EARLY)
        first = workers_below(run.pid)
        os.kill(next(iter(first)), signal.SIGTERM)

        def is_replaced() -> bool:
            return any(it not in first and count == 2 for it, count in workers_below(run.pid).items())

        eventually(lambda: is_replaced() or ran(tmp_path), "there is another sidecar")
    assert (ran(tmp_path), run.exit_code) == ("", -signal.SIGTERM)


def workers_below(pid: int) -> dict[int, int]:
    """Each child that has children, with their number."""
    return {child: len(found) for child in children(pid) if (found := children(child))}


def test_hot_restarted_sidecar_does_not_import_from_cwd(dev, tmp_path):
    credential = tmp_path / "credential"
    definition = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Port": free_port()}}}
    write_private(credential, json.dumps(dev.register(definition)).encode())
    flags = ("--credential", str(credential), "--state-dir", str(tmp_path / "state"), "--ready-file", "ready")
    with started(tmp_path, *MODULE, "sidecar", *flags, "--workers", "2", path=":") as old:
        try:
            has_written(tmp_path, "ready")
            plant(tmp_path, LIBRARIES + EARLY)
            old.signal(signal.SIGUSR2)
            eventually(lambda: old.exit_code is not None or ran(tmp_path), "the successor serves")
        finally:
            for pid in naming(credential):
                os.kill(pid, signal.SIGTERM)
            old.communicate(timeout_s=60)  # the pipe ends with the successor
    assert not ran(tmp_path)


def naming(file: Path) -> Iterator[int]:
    """The processes that have this file of the test in their command line."""
    for each in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if bytes(file) in each.read_bytes().split(b"\0"):
                yield int(each.parent.name)


def test_consul_launcher_does_not_import_from_cwd(tmp_path):
    plant(tmp_path, LIBRARIES)
    ports = f'{{"ports": {{"http": {(port := free_port())}, "dns": -1, "grpc": {free_port()}}}}}'
    (tmp_path / "consul.json").write_text(ports)
    launcher = (sys.executable, "-m", "registry.compat", "agent", "-dev", "-config-file", "consul.json")
    with started(tmp_path, *launcher, path=":"):
        ask = [*SCRIPT, "members", "--http-addr", f"127.0.0.1:{port}"]
        eventually(lambda: ran(tmp_path) or not subprocess.run(ask).returncode, "the registry answers")
    assert not ran(tmp_path)


def test_application_pythonpath_does_not_shadow_weft_modules(tmp_path, dev):
    plant(tmp_path, ("lib/registry", "lib/sidecar", "lib/ca", "lib/click", "lib/secrets"))
    flags = ("--service=job", "--workers=2", f"--http-addr={dev.http}", f"--sidecar-port={free_port()}")
    with started(tmp_path, *SCRIPT, "run", *flags, "printenv", "PYTHONPATH", path=f"{tmp_path}/lib") as job:
        assert job.communicate(timeout_s=60)[0].decode() == f"{tmp_path}/lib\n"
    assert not ran(tmp_path)
