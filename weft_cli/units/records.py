"""The instances that `weft enable` has set up on this machine, and which of them a command means.

An instance's record is its files in /etc/weft/services, and its drop-ins. They and its units all carry its
key. That is the service's name for the first instance, and `NAME@ID` for each further one.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from weft.api_client.client import is_local
from weft.api_client.instances import default_id
from weft.kernel.errors import EnvironmentProblem, UsageError
from weft_instance.redirect.rules import SERVICE_PATTERN

from . import application, systemd
from .settings_files import parse_env_file

KEY_CHARS_MAX = 200  # the name of a unit or a file has at most 255


@dataclass(frozen=True, slots=True)
class Record:
    key: str
    id: str
    port: int = 0
    unit: str = ""  # the application's
    registry: str = ""

    @property
    def service(self) -> str:
        return self.key.partition("@")[0]

    @property
    def is_first(self) -> bool:
        return self.key == self.service


def enabled() -> list[Record]:
    return [_read(key) for key in _keys()]


def of_service(service: str, instance_id: str = "") -> list[Record]:
    """Returns the records of the service's instances, or only of the one with `instance_id`."""
    records = (_read(key) for key in _keys() if key.partition("@")[0] == service)
    return [record for record in records if instance_id in ("", record.id)]


def _keys() -> list[str]:
    return sorted(path.stem for path in systemd.SETTINGS.glob("services/*.env"))


def variables(key: str) -> dict[str, str]:
    return parse_env_file(systemd.read(systemd.sidecar_files(key)[0]))


def _read(key: str) -> Record:
    stored = variables(key)
    registry = stored.get("WEFT_HTTP_ADDR", "")
    digits = re.match(r"\s*(?:\S+=)?([0-9]+)", stored.get("WEFT_PORT", ""))
    port = int(digits[1]) if digits else 0
    is_remote = bool(registry) and not is_local(registry)
    instance_id = stored.get("WEFT_ID") or default_id(key.partition("@")[0], port, is_remote=is_remote)
    return Record(key, instance_id, port, application.attached_unit(key), registry)


def find(records: Sequence[Record], instance_id: str, port: int, unit: str) -> Record | None:
    """Returns which of a service's `records` these flags of `weft enable` change, or None for a new instance.

    That is the one with the same id, or else port, or else unit. Failing that, one new value changes the
    first instance, and two describe another one.
    """
    for name, value in ("id", instance_id), ("port", port), ("unit", unit):
        for record in records:
            if value and getattr(record, name) == value:
                return record
    for record in records:
        if record.is_first and sum(map(bool, (instance_id, port != record.port, unit))) < 2:
            return record
    return None


def new_key(records: Sequence[Record], service: str, instance_id: str) -> str:
    """Returns the key of an instance beside the service's `records`. Raises UsageError."""
    if any(record.id == instance_id for record in records):
        raise UsageError(f"{instance_id} is enabled with another port and unit; give each its own --id")
    if not any(record.is_first for record in records):
        return service
    key = f"{service}@{instance_id}"
    if not re.fullmatch(SERVICE_PATTERN, instance_id) or len(key) > KEY_CHARS_MAX:
        raise UsageError(
            f"the id of a further instance of {service} names its unit; give a short --id of letters, "
            "digits, '.', '-' and '_'"
        )
    return key


def require_same_id(record: Record, instance_id: str) -> None:
    """Raises EnvironmentProblem if `instance_id` would rename an instance whose key holds its id."""
    if instance_id not in ("", record.id) and not record.is_first:
        raise EnvironmentProblem(
            f"{record.id} has that port or unit; first run: weft disable {record.service} --id {record.id}"
        )
