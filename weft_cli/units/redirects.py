"""Manages the systemd units that load a transparent proxy's nftables rules (`weft redirect`) at each boot.

Failures raise EnvironmentProblem.
"""

import re
import socket
from collections.abc import Iterator, Sequence
from enum import StrEnum
from ipaddress import IPv4Address
from pathlib import Path

from weft.kernel.deadline import unless_hung
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.transparent import VIRTUAL_RANGE
from weft_instance.redirect import nft, rules
from weft_instance.redirect.nft import LoadedRules
from weft_instance.redirect.rules import Redirect

from . import systemd
from .settings_files import parse_env_file, with_variables

TEMPLATE = "weft-redirect@.service"
FOLDER = systemd.SETTINGS / "redirects"
NAMES_DROP_IN = systemd.UNITS / "weft-agent.service.d/weft-names.conf"


class RedirectState(StrEnum):
    """What a redirect does now, as `weft redirect list` shows it."""

    ON = "on"
    NO_SIDECAR = "no sidecar"
    STOPPED = "stopped"
    LEFT_OVER = "left over"


def unit_of(service: str) -> str:
    return TEMPLATE.replace("@", f"@{service}")


def slice_of(service: str) -> str:
    """Names the service's slice. Dashes become colons, because systemd reads a dash as nesting."""
    return f"weft_{service.replace('-', ':')}.slice"


def configured_ports() -> dict[str, int]:
    ports = {path.stem: re.search("PORT=([0-9]+)", path.read_text()) for path in sorted(FOLDER.glob("*.env"))}
    return {service: int(port[1]) if port else 0 for service, port in ports.items()}


def render_files(redirect: Redirect, catch: Sequence[str], applications: Sequence[str]) -> dict[Path, str]:
    """Returns a redirect's settings file and drop-ins. The units `applications` move into its slice."""
    service = redirect.service
    unit = unit_of(redirect.service)
    slice_name = slice_of(redirect.service)
    shared = [f"WEFT_REDIRECT_PORT={redirect.port}", f"WEFT_CATCH={' '.join(catch)}"]
    shared.append(f"WEFT_CATCH_CATALOG={int(redirect.catches_catalog)}")
    caught = f"WEFT_SLICE={slice_name}" if applications else f"WEFT_USER={redirect.uid}"
    contents = {
        _settings_path(service): [*shared, caught, f"WEFT_FAIL_OPEN={int(redirect.fail_open)}"],
        _drop_in(systemd.sidecar_unit(service), service): [
            "[Service]",
            *(f'Environment="{assignment}"' for assignment in shared),
        ],
    }
    if applications:
        contents[_drop_in(unit, service)] = ["[Unit]", f"Requires={slice_name}", f"After={slice_name}"]
    for application in applications:
        order = ["[Unit]", f"Wants={unit}", f"After={unit}"]
        contents[_drop_in(application, service)] = [*order, "[Service]", f"Slice={slice_name}"]
    return {path: "\n".join(lines) + "\n" for path, lines in contents.items()}


def check_application(unit: str, service: str) -> None:
    if unit.startswith(systemd.OWN_UNITS):
        raise EnvironmentProblem(f"{unit} is part of Weft; pass the application's unit")
    if systemd.show(unit, "LoadState") != "loaded":
        raise EnvironmentProblem(f"there is no unit {unit}; set the application's --unit or --user")
    for other in configured_ports().keys() - {service}:
        if _drop_in(unit, other).exists():
            raise EnvironmentProblem(f"{unit} is already redirected for {other}; turn that off first")
    slice_name = systemd.show(unit, "Slice")
    if not slice_name.startswith(("system.", "system-", "weft_")):
        raise EnvironmentProblem(
            f"{unit} would lose the resource limits of {slice_name}; pass --user instead"
        )


def units_to_restart(service: str) -> list[str]:
    """Returns the application's units that still run outside the redirect's slice, and so need a restart."""
    units = {drop_in.parent.stem for drop_in in _drop_ins(service)} - {
        unit_of(service),
        systemd.sidecar_unit(service),
    }
    cgroups = {unit: systemd.cgroups(unit) for unit in sorted(units)}
    return [unit for unit, paths in cgroups.items() if paths and f"/{slice_of(service)}/" not in paths]


def turn_on(service: str, wanted: dict[Path, str]) -> bool:
    """Installs `wanted`, the settings file and drop-ins of the service's redirect, and starts the redirect.

    Restarts only the units whose settings change. Returns whether anything changed. A failure restores the
    earlier settings.
    """
    systemd.require_runnable(TEMPLATE)
    before = _installed_files(service)
    settings = _settings_path(service)
    ours = {"WEFT_SLICE": "", "WEFT_USER": ""} | parse_env_file(wanted[settings])
    try:
        return _apply(service, wanted | {settings: with_variables(before.get(settings, ""), ours)})
    except EnvironmentProblem:
        if before:
            _apply(service, before)
        else:
            turn_off(service)
        raise


def turn_off(service: str, *, keeps_sidecar: bool = True) -> None:
    systemd.stop(unit_of(service))
    nft.run(rules.empty_guard_rules(service))
    last = [] if configured_ports().keys() - {service} else [systemd.UNITS / TEMPLATE]
    systemd.remove_with_folders(*_installed_files(service))
    systemd.remove(*last)
    try:
        # Restart the sidecar first, so that it closes redirected connections while NAT still works.
        if keeps_sidecar:
            systemd.restart_unless_stopped(systemd.sidecar_unit(service))
    finally:
        nft.remove_guard(service)


def _apply(service: str, wanted: dict[Path, str]) -> bool:
    before = _installed_files(service)
    sidecar = systemd.sidecar_unit(service)
    for path, text in wanted.items():
        systemd.write(path, text, 0o644)
    systemd.install(TEMPLATE)
    if before != wanted:
        systemd.remove_with_folders(*before.keys() - wanted.keys())
    listener = _drop_in(sidecar, service)
    has_changed = systemd.start(sidecar, restart=before.get(listener) != wanted.get(listener))
    return systemd.start(unit_of(service), restart=before != wanted) or has_changed


def _installed_files(service: str) -> dict[Path, str]:
    paths = (_settings_path(service), *_drop_ins(service))
    return {path: systemd.read(path) for path in paths if path.exists()}


def _settings_path(service: str) -> Path:
    return FOLDER / f"{service}.env"


def _drop_in(unit: str, service: str) -> Path:
    return systemd.UNITS / f"{unit}.d" / f"weft-redirect-{service}.conf"


def _drop_ins(service: str) -> list[Path]:
    return list(systemd.UNITS.glob(f"*.d/{_drop_in('', service).name}"))


def redirect_states() -> Iterator[tuple[LoadedRules, RedirectState]]:
    """Yields each service's nftables redirect to its sidecar, configured or loaded, with its state.

    Raises EnvironmentProblem.
    """
    configured = configured_ports()
    absent = {name: LoadedRules(name, "", port) for name, port in configured.items()}
    for found in sorted((absent | {loaded.service: loaded for loaded in nft.list_loaded()}).values()):
        if found.is_held:
            yield found, RedirectState.ON if found.is_catching else RedirectState.NO_SIDECAR
        else:
            yield found, RedirectState.STOPPED if found.service in configured else RedirectState.LEFT_OVER


def name_problems(service: str) -> Iterator[str]:
    name = f"{service}.virtual.consul"
    try:
        if IPv4Address(unless_hung(lambda: socket.gethostbyname(name))) in VIRTUAL_RANGE:
            return
    except OSError, UnicodeError:
        pass
    yield f"{name} does not resolve here; check `weft redirect names`, its DNS token, and /etc/resolv.conf"
