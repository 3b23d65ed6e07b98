"""Installs, starts and stops systemd units."""

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path

from weft.host import assets, linux
from weft.kernel.errors import EnvironmentProblem

from ..views.output import say
from . import program
from .state import state_of

SETTINGS = Path("/etc/weft")
UNITS = Path("/etc/systemd/system")
PACKAGED = Path("/usr/lib/systemd/system")
BOOTED = Path("/run/systemd/system")
SIDECAR = "weft-service@.service"
SIDECAR_STATE = Path("/var/lib/weft-service")
OWN_UNITS = (
    *("weft-agent.", "weft-server.", "weft-service@", "weft-sidecar@", "weft-gateway@", "weft-redirect@"),
    *("weft-traffic@", "weft-upstreams@", "weft-version@", "weft-secrets.", "weft-proxy@", "weft-ports."),
)
RENEWAL = ("weft-secrets.service", "weft-secrets.path")
POLL_S = 3.0
OLDEST_VERSION = 247  # the first with LoadCredential=


def require() -> None:
    """Raises EnvironmentProblem if this process cannot start units."""
    linux.check_system()
    if not BOOTED.exists():
        raise EnvironmentProblem(
            "this machine was not booted with systemd: run `weft agent` and `weft sidecar --service NAME` "
            "under its own service manager"
        )
    if os.geteuid() != 0:
        raise EnvironmentProblem("only root may manage units: run this with sudo")
    linux.check_kernel()


def require_runnable(name: str = "weft-agent.service") -> None:
    """A dry run of `install`: raises EnvironmentProblem if the unit could not run this program."""
    _require_credentials(_render_unit(name))


def install(name: str) -> None:
    """Writes a unit that starts this program, unless a runnable unit exists. Raises EnvironmentProblem."""
    text = _render_unit(name)
    _require_credentials(text)
    if text != _installed_text(name):
        write(UNITS / name, text, 0o644)
        reload()


def install_node(name: str) -> None:
    """Installs the unit of an agent or a server, with those that it wants. Raises EnvironmentProblem."""
    for unit in (name, *RENEWAL):
        install(unit)


def _require_credentials(unit_text: str) -> None:
    """Raises EnvironmentProblem if the unit uses LoadCredential= and this systemd is too old for it.

    An older systemd ignores the setting, and starts the unit without its secrets. A unit that the operator
    has adapted to do without it may run.
    """
    if not BOOTED.exists() or not re.search(r"^LoadCredential=", unit_text, re.MULTILINE):
        return
    shown = subprocess.run(["systemctl", "--version"], capture_output=True, text=True).stdout
    if (version := re.match(r"systemd (\d+)", shown)) and int(version[1]) < OLDEST_VERSION:
        raise EnvironmentProblem(
            f"Weft's units need systemd {OLDEST_VERSION} or newer, and this is {version[1]}: upgrade it, or "
            "run `weft server`, `weft agent` and `weft sidecar --service NAME` from units of your own"
        )


def _installed_text(name: str) -> str:
    return next(((folder / name).read_text() for folder in (UNITS, PACKAGED) if (folder / name).exists()), "")


def _render_unit(name: str) -> str:
    if (UNITS / name).exists() or (PACKAGED / name).exists():
        return program.with_runnable_executable(_installed_text(name))
    source = assets.asset_folder("units") / name
    return program.with_own_executable(source.read_text(), str(program.DEFAULT_PATH))


def read(path: Path) -> str:
    """Returns the file's text, or "" if it is missing. Raises EnvironmentProblem.

    Bytes that are not UTF-8 are preserved, so that `write` restores them.
    """
    try:
        return path.read_bytes().decode(errors="surrogateescape")
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise EnvironmentProblem(f"failed to read {path} ({error.strerror})") from error


def write(path: Path, text: str, mode: int = 0o600) -> bool:
    """Writes the file atomically if it differs, and returns whether it did. Raises EnvironmentProblem."""
    from weft.kernel.files import write_private

    if path.exists():
        if path.suffix == ".env":  # only systemd reads it, so a stricter mode of the operator can stay
            mode &= path.stat().st_mode
        if read(path) == text:
            if path.stat().st_mode & 0o077 & ~mode:
                path.chmod(mode)
            return False
    umask = os.umask(0o022)  # the units' users must reach their settings
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise EnvironmentProblem(f"failed to create {path.parent} ({error.strerror})") from error
    finally:
        os.umask(umask)
    write_private(path, text.encode(errors="surrogateescape"))
    path.chmod(mode)
    return True


def start(unit: str, *, restart: bool = False) -> bool:
    """Enables and starts the unit, and waits until it is ready. Returns False if there was nothing to do.
    Raises EnvironmentProblem."""
    state = state_of(unit)
    if not state.is_enabled:
        _systemctl("enable", "--quiet", unit)
    if must_start := restart or not state.is_running:
        _run_job("restart" if restart or state.is_crashing else "start", unit)
    return must_start or not state.is_enabled


def start_once(unit: str) -> None:
    """Starts the unit without enabling it, and waits for that. Raises EnvironmentProblem."""
    _run_job("start", unit)


def listen(socket: str) -> None:
    """Starts a socket unit. Raises EnvironmentProblem."""
    _systemctl("start", socket)


def stop(*units: str) -> None:
    """Stops and disables the units. A missing unit or unit file is not an error."""
    if not units:
        return
    steps = [("disable", "--no-reload", unit) for unit in units] + [
        ("stop", *units),
        ("reset-failed", *units),
    ]
    for words in steps:
        subprocess.run(["systemctl", "--quiet", *words], check=False, stderr=subprocess.DEVNULL)


def remove(*paths: Path) -> None:
    for path in paths:
        path.unlink(missing_ok=True)
    reload()


def remove_with_folders(*paths: Path) -> None:
    remove(*paths)
    for path in paths:
        with contextlib.suppress(OSError):
            path.parent.rmdir()


def reload() -> None:
    _systemctl("daemon-reload")


def restart_unless_stopped(unit: str) -> None:
    if show(unit, "ActiveState") != "inactive":
        _run_job("restart", unit)


def reload_unit(unit: str) -> None:
    """Raises EnvironmentProblem."""
    if subprocess.run(["systemctl", "reload", "--", unit], capture_output=True).returncode:
        raise EnvironmentProblem(f"{unit} failed to reload, and serves on; see: journalctl -u {unit}")


def queue_restart(unit: str) -> None:
    """Restarts a unit that runs or is starting, and does not wait. Raises EnvironmentProblem."""
    if state_of(unit).active in ("active", "activating", "reloading"):
        _systemctl("restart", "--no-block", unit)


def show(unit: str, name: str) -> str:
    """Returns a property of the unit, or of systemd itself if `unit` is "". Returns "" without systemd."""
    command = ["systemctl", "show", "--value", "--property", name, *filter(None, [unit])]
    try:
        return subprocess.run(command, capture_output=True, text=True).stdout.strip()
    except FileNotFoundError:
        return ""


def has_booted() -> bool:
    """Whether systemd has finished every job of the boot. One that hangs keeps this false."""
    return BOOTED.exists() and show("", "SystemState") not in ("initializing", "starting")


def cgroups(unit: str) -> str:
    try:
        return Path(f"/proc/{show(unit, 'MainPID')}/cgroup").read_text()
    except OSError:
        return ""


def remove_state(path: Path) -> None:
    """Removes a state directory, or systemd's link to a private state directory."""
    if path.is_symlink():
        path.unlink()
    else:
        shutil.rmtree(path, ignore_errors=True)


def _run_job(verb: str, unit: str) -> None:
    """Starts or restarts the unit, and waits without a time limit. Prints each new reason for a delay."""
    reported = {"", "in service"}
    with subprocess.Popen(["systemctl", verb, "--", unit], stderr=subprocess.PIPE, text=True) as job:
        while True:
            try:
                _, complaint = job.communicate(timeout=POLL_S)
                break
            except subprocess.TimeoutExpired:
                state = state_of(unit)
            reason = state.status or state.last_error
            if state.active == "activating" and not state.has_failed and reason not in reported:
                reported.add(reason)
                say(f"{unit} waits: {reason}", err=True)
    if job.returncode:
        reason = state_of(unit).last_error or " ".join(complaint.split())
        raise EnvironmentProblem(f"{unit} failed to start: {reason}")


def _systemctl(*words: str) -> None:
    done = subprocess.run(["systemctl", *words], capture_output=True, text=True)
    if done.returncode:
        raise EnvironmentProblem(f"systemctl {' '.join(words)} failed: {' '.join(done.stderr.split())}")


def sidecar_unit(key: str) -> str:
    """Names the sidecar's unit of the instance whose record has this key."""
    return SIDECAR.replace("@", f"@{key}")


def sidecar_files(key: str) -> tuple[Path, Path]:
    folder = SETTINGS / "services"
    return folder / f"{key}.env", folder / f"{key}.token"
