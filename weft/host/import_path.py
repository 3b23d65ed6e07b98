"""Keeps an application's modules from replacing those of Weft's processes.

The working directory may belong to an application with fewer rights than Weft. Python puts it on the path
for `-m`, for `-c`, and for an empty or relative entry of PYTHONPATH. The folder that Weft itself was loaded
from stays, because its owner decides Weft's code anyway.

This module runs before the path is safe. So it imports only what Python has loaded already.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping


def _real_path(path: str) -> str:
    try:
        return os.path.realpath(path)
    except OSError:  # the working directory was deleted
        return path


_WEFT_FOLDER = _real_path(__file__.rsplit(os.sep, 3)[0])


def prefer_own_modules() -> None:
    """Takes the working directory off `sys.path`, and puts the other entries of PYTHONPATH last. The variable
    stays unchanged for the application."""
    if not sys.flags.safe_path and _is_local(sys.path[0]):
        del sys.path[0]
    if not sys.flags.ignore_environment and (named := os.environ.get("PYTHONPATH")):
        local = {_real_path(entry) for entry in named.split(os.pathsep) if _is_local(entry)}
        foreign = set(map(_real_path, named.split(os.pathsep)))
        sys.path[:] = [entry for entry in sys.path if _real_path(entry) not in local]
        if _WEFT_FOLDER in foreign:  # then Weft's libraries may come from PYTHONPATH too
            sys.path.sort(key=lambda entry: _real_path(entry) != _WEFT_FOLDER)
        else:
            sys.path.sort(key=lambda entry: _real_path(entry) in foreign)


def python_command() -> list[str]:
    """Returns the Python command for a Weft subprocess. Use it with `without_working_directory`."""
    if sys.flags.isolated:
        return [sys.executable, "-I"]
    return [sys.executable, "-P"] if _is_local("") else [sys.executable]


def without_working_directory(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns a copy of `environment` for a Weft subprocess, which must not import an application's modules.

    PYTHONPATH loses the working directory and all relative entries, except the folder of Weft itself.
    """
    variables = dict(environment)
    named = variables.pop("PYTHONPATH", "")
    if named and (entries := [entry or "." for entry in named.split(os.pathsep) if not _is_local(entry)]):
        variables["PYTHONPATH"] = os.pathsep.join(entries)
    return variables


def _is_local(entry: str) -> bool:
    real = _real_path(entry)
    return real != _WEFT_FOLDER and (not entry.startswith(os.sep) or real == _real_path("."))
