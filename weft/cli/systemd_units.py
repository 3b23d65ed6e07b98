"""Installs, starts and stops systemd units."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from ..kernel.errors import EnvironmentProblem

SETTINGS = Path("/etc/weft")
UNITS = Path("/etc/systemd/system")
BOOTED = Path("/run/systemd/system")
_PROGRAM = "/opt/weft/bin/weft"  # as the units that we bring have it
_BROUGHT = (Path(__file__).parent.parent / "units", Path(__file__).parents[2] / "systemd")  # wheel, checkout


def require() -> None:
    """Raises EnvironmentProblem where we cannot start units."""
    if not BOOTED.exists():
        raise EnvironmentProblem(
            "this machine was not booted with systemd: run `weft agent` and `weft sidecar --service NAME` "
            "under its own service manager"
        )
    if os.geteuid() != 0:
        raise EnvironmentProblem("only root may install units: run this with sudo")


def install(name: str) -> None:
    """Writes a unit, with the path of this program, unless another of that name is there. Raises
    EnvironmentProblem."""
    target = UNITS / name
    if target.exists():
        return
    source = next((folder / name for folder in _BROUGHT if (folder / name).exists()), None)
    if source is None:
        raise EnvironmentProblem(f"{name} has not been installed with Weft; copy it to {UNITS}")
    write(target, source.read_text().replace(_PROGRAM, _program()), 0o644)
    reload()


def _program() -> str:
    """As the first word of a command line of systemd.service(5). Raises EnvironmentProblem."""
    beside = Path(sys.executable).parent / "weft"
    path = str(beside) if beside.exists() else _PROGRAM
    if re.search(r"""["'\\]""", path) or not path.isprintable():
        raise EnvironmentProblem(f"systemd cannot start {path!r}: install Weft in a folder such as /opt/weft")
    return (f'"{path}"' if " " in path else path).replace("%", "%%")


def environment_file(variables: Mapping[str, str]) -> str:
    """The variables that have a value, quoted as systemd.exec(5) says for `EnvironmentFile=`."""

    def quoted(value: str) -> str:
        if re.fullmatch(r"[\w =@:/.\[\]-]+", value):
            return value
        return '"' + re.sub(r'["\\`$]', r"\\\g<0>", value) + '"'

    return "".join(f"{name}={quoted(value)}\n" for name, value in variables.items() if value)


def write(path: Path, text: str, mode: int = 0o600) -> None:
    """Whole or not at all. Raises EnvironmentProblem."""
    from ..kernel.files import write_private

    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise EnvironmentProblem(f"cannot make {path.parent} ({error.strerror})") from error
    write_private(path, text.encode())
    path.chmod(mode)


def start(unit: str) -> None:
    """Now and at each boot; returns once it is ready. Raises EnvironmentProblem, with what the unit says."""
    _systemctl("enable", "--quiet", unit)
    _systemctl("restart", unit)


def stop(unit: str) -> None:
    """Now and for good; also one that is not there."""
    subprocess.run(["systemctl", "disable", "--quiet", "--now", unit], check=False, stderr=subprocess.DEVNULL)


def remove(*paths: Path) -> None:
    for path in paths:
        path.unlink(missing_ok=True)
    reload()


def remove_with_folders(*paths: Path) -> None:
    """Also removes the folders that become empty."""
    remove(*paths)
    for path in paths:
        with contextlib.suppress(OSError):
            path.parent.rmdir()


def reload() -> None:
    _systemctl("daemon-reload")


def restart_unless_stopped(unit: str) -> None:
    if show(unit, "ActiveState") != "inactive":
        _systemctl("restart", unit)


def show(unit: str, name: str) -> str:
    """One property of a unit."""
    command = ["systemctl", "show", "--value", "--property", name, unit]
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def cgroups(unit: str) -> str:
    """Those of the unit's main process, as /proc lists them; "" if it does not run."""
    try:
        return Path(f"/proc/{show(unit, 'MainPID')}/cgroup").read_text()
    except OSError:
        return ""


def remove_state(path: Path) -> None:
    """A directory, or the link that systemd makes to a private one."""
    if path.is_symlink():
        path.unlink()
    else:
        shutil.rmtree(path, ignore_errors=True)


def _systemctl(*words: str) -> None:
    done = subprocess.run(["systemctl", *words], capture_output=True, text=True)
    if done.returncode:
        unit = words[-1]
        said = subprocess.run(
            ["journalctl", "--no-pager", "-q", "-o", "cat", "-n", "3", "-u", unit],
            capture_output=True,
            text=True,
        )
        reason = " ".join((said.stdout or done.stderr).split())[-600:]
        raise EnvironmentProblem(f"{unit} does not start: {reason}")
