"""Loads this machine's definition files at the start, when they change, and on request.

A definition that leaves its file is deregistered. Ids are saved to disk before they are registered, so this
also works if the file changes while the process is down. Registrations made through the API are never
touched.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import orjson
import structlog

from weft.kernel.errors import ConfigError, DataDirProblem, Unavailable, UsageError, WeftError
from weft.kernel.files import read_private
from weft.kernel.saver import saver_of
from weft.kernel.text import YAML_SUFFIXES, decode

from ..catalog.state import WATCH_EVERYTHING
from ..errors import DiskFull, ServerTooOld
from ..replica.port import Log
from .defined_tags import DefinedTags
from .definition_files import Definitions, FileService, Permit, allow_any_check, with_sidecar
from .definition_shapes import FILE_BYTES_MAX, is_definition_file
from .registrations import LocalServices
from .runner import CheckRunner
from .service_definition import NodeRef

log = structlog.get_logger(__name__)

FILES_MAX = 4096
IDS_FILE = "defined.json"
POLL_INTERVAL_S = 0.5  # a changed file is loaded once two polls in a row see the same version
RETRY_S = 1.0
RECHECK_S = 60.0
_IGNORED_PREFIXES = ("._", ".#")  # prefixes of the side files that macOS and Emacs create
_READABLE = 0  # forbidden mode bits: none, as the owner decides whether to protect a token in the file

Signature = tuple[tuple[str, int, int, int], ...]


class DefinitionPaths(NamedTuple):
    files: tuple[Path, ...] = ()
    folders: tuple[Path, ...] = ()


NO_DEFINITIONS = DefinitionPaths()


class Ids(NamedTuple):
    services: frozenset[str] = frozenset()
    checks: frozenset[str] = frozenset()
    sidecar_checks: frozenset[str] = frozenset()

    @property
    def all_checks(self) -> frozenset[str]:
        return self.checks | self.sidecar_checks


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
            self._seen = await asyncio.to_thread(self._stat_files)  # before reading, to miss no change
            defined = await asyncio.to_thread(self.read)
            for line in defined.ignored:
                log.warning("ignored part of a definition file", detail=line)
            now = _collect_ids(defined)
            others = {row.id for row in self._agent.services()} - self._defined.services
            _drop_orphan_checks(defined, now.services | others)
            for fault in defined.errors:
                log.error("failed to load a definition; keeping current registrations", error=fault)
            both = Ids(*(saved | read for saved, read in zip(self._defined, now, strict=True)))
            now = both if defined.errors else now
            gone = Ids(both.services - now.services, both.all_checks - now.all_checks)
            await self._save_ids(both)
            specs = [service.spec for service in defined.services]
            await self._agent.register_from_files(specs, defined.checks, self._tags)
            await self._registered(defined.services)
            await self._agent.deregister_many(sorted(gone.services), sorted(gone.checks))
            await self._save_ids(now)
            self._runner.sync()
            self._loaded = True
            count = sum(map(len, gone))
            log.info("loaded definitions", services=len(now.services), checks=len(now.checks), removed=count)
            return defined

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
            if now == before and now != self._seen:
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


def _collect_ids(defined: Definitions) -> Ids:
    specs = [spec for service in defined.services for spec in with_sidecar(service.spec)]
    services = frozenset(spec.service.id for spec in specs)
    of_services = {row.id for service in defined.services for row in service.spec.checks}
    checks = frozenset(of_services | {spec.id or spec.name for spec in defined.checks})
    return Ids(services, checks, frozenset(row.id for spec in specs for row in spec.checks) - checks)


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
    if file is None or not file.exists():
        return Ids()
    try:
        document = orjson.loads(read_private(file, "definition", FILE_BYTES_MAX * 8))
        lists = document["services"], document["checks"], document.get("sidecar_checks", ())
        return Ids(*(frozenset(map(str, names)) for names in lists))
    except orjson.JSONDecodeError, KeyError, TypeError:
        raise DataDirProblem(
            f"{file}: failed to parse; delete it, then deregister any removed definitions by hand"
        ) from None
