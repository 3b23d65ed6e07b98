"""Orders the start and stop of an application's systemd unit relative to its sidecar, by two drop-ins.

Failures raise EnvironmentProblem. The drop-ins name units in `systemd/`, whose files explain why each is
needed. The application has only `Wants=` on them, so no failure, stop or restart of Weft's units stops it
(systemd.unit(5)). `key` is that of the instance's record.
"""

from contextlib import suppress
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem, UsageError
from weft_instance.redirect.machine import lookup_user

from . import systemd

WAIT = "weft-upstreams@.service"
TRAFFIC = "weft-traffic@.service"
ORDER = "weft-upstreams@.target"
VERSION = "weft-version@.service"
TEMPLATES = (WAIT, TRAFFIC, ORDER, VERSION)
_HEAD = "# Written by `weft enable {service} --unit {unit}`, and removed by `weft disable {service}`."


def render_drop_ins(key: str, unit: str) -> dict[Path, str]:
    wait, traffic, order, version = (_instance(template, key) for template in TEMPLATES)
    contents = {
        unit: [
            "[Unit]",
            f"Wants={systemd.sidecar_unit(key)} {wait} {version} {traffic}",
            f"After={wait} {version} {order}",
        ],
        traffic: [
            *("[Unit]", f"PartOf={unit}", f"After={unit}"),
            *("[Service]", "Environment=WEFT_APPLICATION=" + unit.replace("\\", "\\\\")),
        ],
    }
    head = _HEAD.format(service=key.partition("@")[0], unit=unit)
    return {_drop_in(name, key): "\n".join([head, *lines, ""]) for name, lines in contents.items()}


def real_name(unit: str) -> str:
    """Returns the systemd unit's real name, if `unit` is an alias, and otherwise `unit`.

    Drop-ins need the real name: `systemctl disable` removes aliases, and their drop-ins then apply no longer.
    """
    return systemd.show(unit, "Id") or unit


def warning(unit: str) -> str:
    """Returns why tying the application's `unit` to a sidecar may not have the intended effect, or "".

    The unit may be missing or masked, or may only group other units.
    """
    match systemd.show(unit, "LoadState"):
        case "not-found":
            return f"there is no unit {unit} yet; the drop-in applies once it is installed"
        case "masked":
            return f"{unit} is masked; the drop-in applies once it is unmasked"
    parts = [
        name for name in systemd.show(unit, "ConsistsOf").split() if not name.startswith(systemd.OWN_UNITS)
    ]
    services = sorted(part for part in parts if part.endswith(".service"))
    if services and systemd.show(unit, "Type") == "oneshot":
        return f"{unit} only groups other units; pass the one that runs the program, such as {services[0]}"
    return ""


def fixed_uid(unit: str) -> int | None:
    """Returns the uid of the unit's `User=`, or None if it has none that lasts."""
    name = systemd.show(unit, "User")
    with suppress(UsageError):  # the user does not exist yet
        if name and systemd.show(unit, "DynamicUser") != "yes":
            return lookup_user(name).pw_uid
    return None


def check(unit: str) -> None:
    """Raises EnvironmentProblem if the systemd unit `unit` cannot be tied to a sidecar.

    That is so if it is one of Weft's own units, or if Weft's helper units could not run this program.
    """
    if unit.startswith(systemd.OWN_UNITS):
        raise EnvironmentProblem(f"{unit} is part of Weft; pass the application's unit")
    for name in TEMPLATES:
        systemd.require_runnable(name)


def attach(key: str, unit: str) -> bool:
    """Writes the drop-ins that tie `unit` to the instance's sidecar, and removes those of any other unit.

    Restarts nothing. Returns whether anything changed.
    """
    for name in TEMPLATES:
        systemd.install(name)
    wanted = render_drop_ins(key, unit)
    traffic = _instance(TRAFFIC, key)
    stale = set(_drop_ins(key)) - wanted.keys()
    written = [path for path, text in wanted.items() if systemd.write(path, text, 0o644)]
    # After an interrupted command, the files may be current although systemd has not reloaded them.
    if is_new := bool(stale or written or not systemd.show(traffic, "PartOf")):
        systemd.remove_with_folders(*stale)
    if must_start := _is_up(unit) and not _is_up(traffic):
        systemd.start_once(traffic)
    return is_new or must_start


def detach(key: str) -> bool:
    """Removes the drop-ins that tie an application's unit to the instance's sidecar.

    It stops Weft's helper units too, but neither drains nor restarts the application. Returns whether
    anything changed.
    """
    if drop_ins := _drop_ins(key):
        systemd.remove_with_folders(*drop_ins)  # first, so that the stop finds no application to drain
        systemd.stop(*(_instance(template, key) for template in TEMPLATES))
    return bool(drop_ins)


def attached_unit(key: str) -> str:
    """Returns the application's unit that is tied to the instance's sidecar, or ""."""
    units = (path.parent.stem for path in _drop_ins(key))
    return next((unit for unit in units if not unit.startswith(systemd.OWN_UNITS)), "")


def starts_at_boot(key: str) -> bool:
    """Whether the machine is booting, and the instance's application has not run since."""
    return not systemd.has_booted() and not _is_up(_instance(ORDER, key))


def has_process(unit: str) -> bool:
    """Whether the application runs. A unit that waits for its `Restart=` is activating, but does not."""
    return systemd.show(unit, "ActiveState") == "active" or systemd.show(unit, "MainPID") not in ("", "0")


def _is_up(unit: str) -> bool:
    return systemd.show(unit, "ActiveState") in ("active", "activating", "reloading")


def _instance(template: str, key: str) -> str:
    return template.replace("@", f"@{key}")


def _drop_in(unit: str, key: str) -> Path:
    return systemd.UNITS / f"{unit}.d" / f"weft-service-{key}.conf"


def _drop_ins(key: str) -> list[Path]:
    return list(systemd.UNITS.glob(f"*.d/{_drop_in('', key).name}"))
