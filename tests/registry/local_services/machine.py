"""An agent's registrations and definition files, without servers."""

import os
from collections.abc import Sequence
from pathlib import Path

from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.store import Store
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.local_services.alias_permissions import permission_lookup
from registry.local_services.definition_files import FileService
from registry.local_services.definitions import DefinitionFiles, DefinitionPaths
from registry.local_services.probes import Prober
from registry.local_services.registrations import LocalServices
from registry.local_services.runner import CheckRunner
from registry.local_services.scripts import ScriptPolicy
from registry.replica.writer import Writer
from weft.kernel.clock import SystemClock

NODE = Node("n1", "10.0.0.1", "dc1", "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77")


class Machine:
    """One machine's registrations and definition files; `files` made anew is the process started again."""

    def __init__(self, folder: Path, scripts: ScriptPolicy = ScriptPolicy.OFF) -> None:
        self.folder = folder
        self.definitions = folder / "definitions"
        self.definitions.mkdir()
        self.log = LocalLog.open(Store(folder), NODE, lambda: Stamp(1, os.urandom(16)))
        clock = SystemClock()
        self.agent = LocalServices(Writer(self.log, clock, os.urandom), NODE, lambda _: True, scripts)
        self.prober = Prober()
        rights = permission_lookup(self.log.view, lambda *_: None)
        self.runner = CheckRunner(self.log, self.agent, self.prober, clock, lambda: 0.5, rights)
        self.told: list[FileService] = []

    def files(self) -> DefinitionFiles:
        async def note(defined: Sequence[FileService]) -> None:
            self.told.extend(defined)

        paths = DefinitionPaths((), (self.definitions,))
        return DefinitionFiles(paths, self.agent, self.runner, self.folder, note)

    def write(self, name: str, text: str) -> None:
        (self.definitions / name).write_text(text)

    def ids(self) -> list[str]:
        return [row.id for row in self.agent.services()]

    def checks(self) -> dict[str, str]:
        return {row.id: row.status for row in self.agent.checks()}

    async def close(self) -> None:
        await self.runner.close()
        await self.log.close()
