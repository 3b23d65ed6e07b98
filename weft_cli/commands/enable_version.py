"""`weft enable --version`: the step of a deploy that names the version which is to run."""

from collections.abc import Sequence

import click

from weft_instance.supervisor.instance import Instance

from ..options.basic import require_single_word
from ..units import application, records, versions
from ..units.records import Record
from ..views.output import say
from . import enable_callers, enable_maintenance, unit

VERSION_CHARS_MAX = 512  # the registry takes no longer value of metadata


def set_version(record: Record, version: str, accept: Sequence[str]) -> bool:
    """Returns whether anything changed. Raises WeftError."""
    key = record.key
    version = require_single_word(version, "--version")
    if len(version) > VERSION_CHARS_MAX:
        raise click.BadParameter(f"must have at most {VERSION_CHARS_MAX} characters", param_hint="--version")
    if not version:
        return versions.forget(key)
    stored = records.variables(key)
    if not stored.get("WEFT_MESH_DISCOVERY"):  # under mesh discovery, the program has labels of its own
        tags = tuple(stored.get("WEFT_TAG", "").split())
        meta = tuple((versions.stored_meta(key) | {versions.META_KEY: version}).items())
        labeled = Instance(record.service, record.id, tags=tags, meta=meta)
        siblings = (other for other in records.of_service(record.service, "") if other.key != key)
        waiting = [other for other in siblings if versions.pending(other.key) == version]
        enable_callers.check_labels(enable_maintenance.client_of(record), record, labeled, accept, waiting)
    if record.unit:
        application.attach(key, record.unit)  # the drop-in of 0.6.0 does not switch versions
    has_changed = versions.set_next(key, version)
    if not record.unit:
        unit.switch_version_now(key)
    elif versions.pending(key):
        say(f"{record.id} gets the version {version} when {record.unit} next starts", err=True)
    return has_changed


def with_deployed(record: Record | None, meta: dict[str, str]) -> dict[str, str]:
    """Returns the metadata of --meta, with the version that a deploy has set."""
    if record is None or not (version := versions.deployed(record.key)):
        return meta
    if meta.get(versions.META_KEY, version) != version:
        name = record.service if record.key == record.service else f"{record.service} --id {record.id}"
        remedy = f"to let --meta set it, first run: weft enable {name} --version ''"
        say(f"{record.id} keeps the version {version} of its last deploy; {remedy}", err=True)
    return meta | {versions.META_KEY: version}
