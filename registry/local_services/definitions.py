"""Loads this machine's definition files at the start, when they change, and on request.

A definition that leaves its file is deregistered once it has stayed away for ABSENCE_S. Its file may be
about to be written again, and a deregistration ends the instance's credential and maintenance for good.

Ids are saved to disk before they are registered, so this also works if the file changes while the process is
down. Registrations made through the API are never touched.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from pathlib import Path
from typing import NamedTuple

import orjson
import structlog

from weft.kernel.errors import ConfigError, DataDirProblem, Unavailable, UsageError, WeftError
from weft.kernel.files import read_private
from weft.kernel.presence import exists
from weft.kernel.saver import saver_of
from weft.kernel.text import YAML_SUFFIXES, decode

from ..catalog.state import WATCH_EVERYTHING
from ..errors import DiskFull, ServerTooOld
from ..replica.port import Log
from .defined_ids import Ids, Key, check_owners, collect_ids, ids_of
from .defined_tags import DefinedTags
from .definition_files import Definitions, FileService, Permit, allow_any_check, with_sidecar
from .definition_shapes import FILE_BYTES_MAX, is_definition_file
from .errors import InvalidDefinition
from .ineffective import ineffective_in_row
from .registrations import LocalServices
from .runner import CheckRunner
from .service_definition import NodeRef

log = structlog.get_logger(__name__)

FILES_MAX = 4096
IDS_FILE = "defined.json"
POLL_INTERVAL_S = 0.5  # a changed file is loaded once two polls in a row see the same version
ABSENCE_S = 10.0  # outlasts a slow template or a swap of folders; a removed instance lingers this long
RETRY_S = 1.0
RECHECK_S = 60.0
_IGNORED_PREFIXES = ("._", ".#")  # prefixes of the side files that macOS and Emacs create
_READABLE = 0  # forbidden mode bits: none, as the owner decides whether to protect a token in the file

Signature = tuple[tuple[str, int, int, int], ...]


class DefinitionPaths(NamedTuple):
    files: tuple[Path, ...] = ()
    folders: tuple[Path, ...] = ()


NO_DEFINITIONS = DefinitionPaths()


async def _noop_callback(_registered: Sequence[FileService]) -> None:
    """The default `registered` callback, a no-op. A server writes to its log without the files' tokens."""


class DefinitionFiles:
    """Keeps the registrations in step with the definition files. Raises DataDirProblem.

    `memory` is the data directory, or None to save nothing. `registered` is called after each load, with the
    services and their tokens.
    """

    def __init__(
        self,
        paths: DefinitionPaths,
        agent: LocalServices,
        runner: CheckRunner,
        memory: Path | None,
        registered: Callable[[Sequence[FileService]], Awaitable[None]] = _noop_callback,
    ) -> None:
        self._paths = paths
        self._agent = agent
        self._runner = runner
        self._ids_file = memory / IDS_FILE if memory else None
        self._registered = registered
        self._turn = asyncio.Lock()
        self._defined = _load_ids(self._ids_file)
        self._tags = DefinedTags(memory)
        self._seen: Signature = ()  # the files at the last load, even if it failed
        self._loaded = False
        # When each registration that the files lack is due to go. It is empty while they cannot be read.
        self._due: dict[Key, float] = {}
        agent.on_registered = self._hand_over

    def read(self) -> Definitions:
        """Parses and returns the definition files, without registering anything.

        Raises InvalidDefinition, ConfigError.
        """
        return read_paths(self._paths, self._agent.home, self._agent.validate_file_check)

    async def reload(self) -> None:
        """Loads the files, and then raises InvalidDefinition if any file is invalid."""
        (await self.load()).raise_errors()

    async def load(self) -> Definitions:
        """Applies the valid files. While any file is invalid, nothing is deregistered, because that file may
        define the missing services and checks. Raises NoPortLeft, and as `read` and Log.propose do."""
        async with self._turn:
            was_due = self._due
            self._due = {}
            self._seen = await asyncio.to_thread(self._stat_files)  # before reading, to miss no change
            defined = await asyncio.to_thread(self.read)
            self._drop_refused_services(defined)
            for line in defined.ignored:
                log.warning("ignored part of a definition file", detail=line)
            present = collect_ids(defined)
            others = {row.id for row in self._agent.services()} - self._defined.services
            _drop_orphan_checks(defined, present.services | others)
            for fault in defined.errors:
                log.error("failed to load a definition; keeping current registrations", error=fault)
            gone = set[Key]() if defined.errors else self._time_absences(defined, present, was_due)
            await self._save_ids(self._defined.updated(present))
            specs = [service.spec for service in defined.services]
            await self._agent.register_from_files(specs, defined.checks, self._tags)
            await self._registered(defined.services)
            await self._agent.deregister_many(ids_of("service", gone), ids_of("check", gone))
            await self._forget(gone)
            self._runner.sync()
            self._loaded = True
            log.info(
                "loaded definitions",
                services=len(present.services),
                checks=len(present.checks),
                absent=len(self._due),
                removed=len(gone),
            )
            return defined

    def _drop_refused_services(self, defined: Definitions) -> None:
        """Judges each service beside its stored registration, which `read` may not have at a start."""
        registered = {row.id for row in self._agent.services()}
        # After a start or a restore, the catalog may lack an instance that the files have defined before.
        lost = frozenset() if self._loaded else self._defined.services - registered
        services, defined.services = defined.services, []
        for service in services:
            rows = [spec.service for spec in with_sidecar(service.spec)]
            where = f'{service.file}: service "{rows[0].id[:100]}"'
            try:
                for row in rows:
                    self._agent.validate_file_service(row, is_new=row.id not in lost)
            except InvalidDefinition as error:
                defined.errors.append(f"{where}: {error}")
                continue
            defined.services.append(service)
            defined.ignored += (f"{where}: {text}" for row in rows for text in ineffective_in_row(row))

    def _time_absences(self, defined: Definitions, present: Ids, was_due: Mapping[Key, float]) -> set[Key]:
        """Sets when each registration that the files lack is due to go, and returns those that are."""
        now = time.monotonic()
        # A service's block parses only if it is whole, so a check that it lacks was removed on purpose.
        edited_out = {
            Key("check", row.id)
            for row in self._agent.checks()
            if self._defined.is_nested(row.id) and row.service_id in present.services
        }
        # A service whose check has passed to another was renamed. Without the check, it would seem healthy.
        owners = check_owners(defined)
        edited_out |= {
            Key("service", row.service_id)
            for row in self._agent.checks()
            if owners.get(row.id, row.service_id) != row.service_id
        }
        gone = set[Key]()
        for key in self._defined.keys - present.keys:
            due = was_due.get(key, now + ABSENCE_S)
            if due <= now or key in edited_out:
                gone.add(key)
                due = now + ABSENCE_S  # the next attempt, if this load fails
            self._due[key] = due
        return gone

    async def _hand_over(self, keys: Set[Key]) -> None:
        """Leaves to the API what it has registered in place of an absent definition."""
        if any(map(self._defined.has, keys)):
            async with self._turn:
                await self._forget(keys & self._due.keys())

    async def _forget(self, keys: Set[Key]) -> None:
        self._due = {key: due for key, due in self._due.items() if key not in keys}
        await self._save_ids(self._defined.without(keys))

    async def _save_ids(self, ids: Ids) -> None:
        if ids != self._defined and self._ids_file:
            document = orjson.dumps({key: sorted(names) for key, names in ids._asdict().items()})
            saver = saver_of(self._ids_file.parent)
            saver.save(self._ids_file, document)
            await saver.flush()  # before the registrations, so that a crash leaves none without its id
        self._defined = ids

    async def run(self) -> None:
        await self._load_with_retry()
        if any(self._paths):
            await self._watch()

    async def reload_after_restore(self, replica: Log) -> None:
        while any(self._paths):
            state = replica.view()
            index = state.index
            epoch = state.roots_epoch
            del state  # do not keep an old version of the catalog in memory during the wait
            await replica.wait((WATCH_EVERYTHING,), index, RECHECK_S)
            state = replica.view()
            # Only a restore changes both. Tombstone expiry changes the index, and CA rotation the epoch.
            if state.index_of(WATCH_EVERYTHING) > index and state.roots_epoch != epoch:
                await self.load_again()

    async def load_again(self) -> None:
        """Registers the files' services again, after the catalog has lost them."""
        self._loaded = False
        await self._load_with_retry()

    async def _load_with_retry(self) -> None:
        while not self._loaded:
            try:
                await self.load()
            except (Unavailable, DiskFull, ServerTooOld) as error:
                log.warning("failed to load definitions; retrying", error=str(error))
                await asyncio.sleep(RETRY_S)
            except WeftError as error:
                log.error("failed to load definitions", error=str(error))
                break

    async def _watch(self) -> None:
        before = self._seen
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            now = await asyncio.to_thread(self._stat_files)
            is_due = any(due <= time.monotonic() for due in self._due.values())
            if now == before and (now != self._seen or is_due):
                await self._try_reload()
            before = now

    async def _try_reload(self) -> None:
        try:
            await self.load()
        except WeftError as error:
            log.error("failed to reload definitions; keeping current registrations", error=str(error))

    def _stat_files(self) -> Signature:
        """Returns a value that changes whenever a file does. Errors are left for `read` to report."""
        stamps = []
        try:
            for path in filter(is_definition_file, _list_files(self._paths)):
                about = path.stat()
                stamps.append((os.fspath(path), about.st_mtime_ns, about.st_size, about.st_ino))
        except OSError, ConfigError:
            stamps.append(("", 0, 0, 0))
        return tuple(stamps)


def read_paths(where: DefinitionPaths, home: NodeRef, permit: Permit = allow_any_check) -> Definitions:
    """Parses all definition files. Raises ConfigError, or InvalidDefinition if every file is invalid."""
    defined = Definitions()
    is_one_right = False
    for path in _list_files(where):
        if not is_definition_file(path):
            is_yaml = path.suffix.lower() in YAML_SUFFIXES
            advice = "; it looks like YAML, so write it in HCL or JSON" if is_yaml else ""
            defined.ignored.append(f"{path}: skipped, as its name does not end in .hcl or .json{advice}")
            continue
        try:
            data = read_private(path, "definition", FILE_BYTES_MAX, _READABLE)
            defined.add(str(path), decode(data, str(path)), home, permit)
            is_one_right = True
        except UsageError as error:
            defined.errors.append(str(error))
    if not is_one_right:
        defined.raise_errors()
    return defined


def _list_files(where: DefinitionPaths) -> list[Path]:
    """Lists the files in Consul's order: named files, then each folder's by name. Raises ConfigError."""
    paths = list(where.files)
    for folder in where.folders:
        try:
            paths += sorted(
                path
                for path in folder.iterdir()
                if not path.is_dir() and not path.name.startswith(_IGNORED_PREFIXES)
            )
        except OSError as error:
            raise ConfigError(
                f"--config-dir {folder}: failed to list ({error.strerror}); check the path"
            ) from error
    if sum(map(is_definition_file, paths)) > FILES_MAX:
        raise ConfigError(f"--config-dir: over {FILES_MAX} definition files; merge some of them")
    return paths


def _drop_orphan_checks(defined: Definitions, services: frozenset[str]) -> None:
    checks, defined.checks = defined.checks, []
    for spec in checks:
        if not spec.service_id or spec.service_id in services:
            defined.checks.append(spec)
        else:
            name = spec.id or spec.name
            defined.errors.append(
                f'{defined.files["check", name]}: check "{name[:100]}": no file defines its service '
                f'"{spec.service_id[:100]}"; define it, or remove the check'
            )


def _load_ids(file: Path | None) -> Ids:
    """Reads the saved ids of the services and checks that were registered from definition files.

    Returns no ids if `file` is None or missing. Raises DataDirProblem if it is damaged.
    """
    if file is None or not exists(file):
        return Ids()
    try:
        document = orjson.loads(read_private(file, "definition", FILE_BYTES_MAX * 8))
        optional = document.get("sidecar_checks", ()), document.get("service_checks", ())
        lists = document["services"], document["checks"], *optional
        return Ids(*(frozenset(map(str, names)) for names in lists))
    except orjson.JSONDecodeError, KeyError, TypeError, AttributeError:
        raise DataDirProblem(
            f"{file}: failed to parse; delete it, then deregister any removed definitions by hand"
        ) from None
