"""Finds the settings in an operator's drop-ins that would have no effect on a shared proxy."""

import re
from pathlib import Path

# Of systemd.unit(5). `systemctl set-property` writes into those that end in `.control`.
FOLDERS = tuple(
    Path(root, "systemd", name)
    for root in ("/etc", "/run", "/usr/local/lib", "/usr/lib")
    for name in ("system", "system.control")
)
# These concern the unit, or reach the instance as variables. Any other, such as a user or a limit, is meant
# for the process that carries the calls.
_OF_THE_UNIT = re.compile(
    r"(Environment|UnsetEnvironment|Exec(?!Paths)|Restart|Timeout|Watchdog|Log(?!sDir)|Syslog)\w*"
)


def obstacle_of(key: str) -> str:
    """Returns why the unit's drop-ins keep its instance out of a shared proxy, or ""."""
    for folder in FOLDERS:
        for name in (key, ""):
            for path in sorted((folder / f"weft-service@{name}.service.d").glob("*.conf")):
                try:
                    setting = _setting_for_process(path.read_text(errors="replace"))
                except OSError:
                    return f"it has the drop-in {path}, which it cannot read"
                if setting:
                    return f"it has {setting}= in {path}"
    return ""


def _setting_for_process(text: str) -> str:
    sections = re.findall(r"^\s*\[Service\](.*?)(?=^\s*\[|\Z)", re.sub(r"\\\r?\n", " ", text), re.M | re.S)
    names = re.findall(r"^\s*(\w+)\s*=", "".join(sections), re.M)
    return next((name for name in names if not _OF_THE_UNIT.fullmatch(name)), "")
