"""The project's own source files, parsed: what the tidy tests look at."""

import ast
import gc
import re
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
ROOTS = ("weft", "weft_cli", "weft_doctor", "weft_instance", "weft_migrate", "registry", "sidecar", "ca")


@dataclass(frozen=True)
class Import:
    """One imported module, absolute. `lazy` is one inside a function, or for the type checker only."""

    module: str
    relative: bool
    lazy: bool
    line: int


@dataclass(frozen=True)
class Source:
    """A module: `name` as Python imports it, `path` relative to the project."""

    name: str
    path: Path

    @cached_property
    def text(self) -> str:
        return (PROJECT / self.path).read_text()

    @cached_property
    def tree(self) -> ast.Module:
        tree = ast.parse(self.text, str(self.path))
        gc.freeze()  # the trees stay, and the collection after each test would walk a million nodes
        return tree

    @property
    def root(self) -> str:
        return self.path.parts[0]

    @property
    def is_package(self) -> bool:
        return self.path.name == "__init__.py"

    def at(self, found: Import) -> str:
        """Where an import stands, as editors take it."""
        return f"{self.path}:{found.line}"

    @cached_property
    def imports(self) -> tuple[Import, ...]:
        return tuple(self._imports(self.tree, lazy=False))

    def _imports(self, node: ast.AST, lazy: bool) -> list[Import]:
        found = []
        for child in ast.iter_child_nodes(node):
            inside = lazy or isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef) or _for_types(child)
            if isinstance(child, ast.Import):
                found += [Import(alias.name, False, lazy, child.lineno) for alias in child.names]
            elif isinstance(child, ast.ImportFrom):
                base = self._absolute(child)
                # `from a import b` may import the module a.b: both are named.
                found += [
                    Import(f"{base}.{alias.name}", child.level > 0, lazy, child.lineno)
                    for alias in child.names
                ]
            elif not isinstance(child, ast.expr):
                found += self._imports(child, inside)
        return found

    def _absolute(self, node: ast.ImportFrom) -> str:
        if not node.level:
            return node.module or ""
        package = self.name.split(".") if self.is_package else self.name.split(".")[:-1]
        kept = package[: len(package) - node.level + 1]
        return ".".join([*kept, node.module] if node.module else kept)


def _for_types(node: ast.AST) -> bool:
    return isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING"


@cache
def sources(*roots: str) -> tuple[Source, ...]:
    """Every module of the given roots (all by default), without generated code. Each is parsed once."""
    found = []
    for root in roots or ROOTS:
        for path in sorted((PROJECT / root).rglob("*.py")):
            relative = path.relative_to(PROJECT)
            if relative.parts[:2] == ("weft", "pb"):
                continue
            parts = relative.with_suffix("").parts
            name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts)
            found.append(Source(name, relative))
    return tuple(found)


def inside(module: str, *packages: str) -> bool:
    """Is `module` one of `packages`, or within one?"""
    return any(module == package or module.startswith(package + ".") for package in packages)


def backup_commands() -> tuple[str, str]:
    """The manual's commands that write and verify a backup, and its line for cron."""
    text = (PROJECT / "docs/run/backup.md").read_text()
    by_hand = re.findall(r"^weft backup (?:verify )?/var/backups/.*\n", text, re.M)
    (cron,) = re.findall(r"^\d+ \* \* \* \* root .*\n", text, re.M)
    assert by_hand
    return f"set -e; umask 077\n{''.join(by_hand)}", cron


def typed(page: str, heading: str) -> list[str]:
    """The blocks of commands in one section of the manual."""
    section = (PROJECT / "docs" / page).read_text().split(f"## {heading}\n")[1].split("\n##")[0]
    blocks = re.findall(r"^```sh\n((?s:.*?))^```|((?:^    .*\n)+)", section, re.M)
    return [f"set -e; umask 077\n{fenced or indented}" for fenced, indented in blocks]
