"""Stores the version that `weft enable --version` gives an instance. `key` names it, as in `records.py`.

`KEY.next-version` holds a version until the application starts again. Then that enters the metadata in
`KEY.env`, and the file becomes `KEY.version`, which tells `weft enable` to keep it. So a sidecar that
restarts in between still has the version of the running application. Failures raise EnvironmentProblem.
"""

import shlex
from collections.abc import Mapping
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem

from . import records, systemd
from .settings_files import with_variables

META_KEY = "version"
VARIABLE = "WEFT_META"


def deployed(key: str) -> str:
    """Returns the version that the last deploy has put into effect, or ""."""
    return systemd.read(_files(key)[0]).strip()


def pending(key: str) -> str:
    """Returns the version that waits for the application's next start, or ""."""
    return systemd.read(_files(key)[1]).strip()


def stored_meta(key: str) -> dict[str, str]:
    try:
        pairs = shlex.split(records.variables(key).get(VARIABLE, ""))
    except ValueError as error:
        raise EnvironmentProblem(f"{systemd.sidecar_files(key)[0]}: {VARIABLE}: {error}") from None
    return {name: value for name, _, value in (pair.partition("=") for pair in pairs)}


def meta_variable(meta: Mapping[str, str]) -> str:
    return shlex.join(f"{name}={value}" for name, value in meta.items())


def set_next(key: str, version: str) -> bool:
    """Returns whether anything changed. The version that is in effect cancels a pending one."""
    if version != stored_meta(key).get(META_KEY):
        return systemd.write(_files(key)[1], f"{version}\n", 0o644)
    has_changed = bool(pending(key)) or deployed(key) != version
    _settle(key, version)
    return has_changed


def switch(key: str, version: str) -> dict[str, str]:
    """Puts the version into the settings of the sidecar's unit, and returns the variables that it has set."""
    variables = {VARIABLE: meta_variable(stored_meta(key) | {META_KEY: version})}
    environment = systemd.sidecar_files(key)[0]
    systemd.write(environment, with_variables(systemd.read(environment), variables), 0o644)
    _settle(key, version)
    return variables


def forget(key: str) -> bool:
    """Returns whether anything changed. The instance's metadata stays as it is."""
    existing = [path for path in _files(key) if path.exists()]
    for path in existing:
        path.unlink()
    return bool(existing)


def _settle(key: str, version: str) -> None:
    current, following = _files(key)
    systemd.write(current, f"{version}\n", 0o644)
    following.unlink(missing_ok=True)


def _files(key: str) -> tuple[Path, Path]:
    environment = systemd.sidecar_files(key)[0]
    return environment.with_suffix(".version"), environment.with_suffix(".next-version")
