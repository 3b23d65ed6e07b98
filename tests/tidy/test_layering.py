"""Imports follow the picture of the layers in ARCHITECTURE.md, and cores do no IO."""

import ast
import re
from collections.abc import Iterator

from tests.support.sources import PROJECT, ROOTS, Source, inside, sources
from tests.tidy.sans_io import SANS_IO

PICTURE = (PROJECT / "ARCHITECTURE.md").read_text().partition("## Layers")[2].split("```")[1]
LAYERS = {
    root: re.findall(r"\w+", packages) for root, packages in re.findall(r"(\w+)/(.*(?:\n .*)*)", PICTURE)
}
"""Each root with its packages, from the top down."""
SHIM = "weft.cli"

EXTRAS = {
    "migration": ("weft_migrate",),
    "doctor": ("weft_doctor",),
    "etcd": ("registry.replica.etcd",),
    "xDS": (
        *("registry.xds", "registry.ads", "weft_cli.options.connect"),
        *(f"weft_cli.commands.{it}" for it in ("connect", "connect_envoy", "connect_grpc")),
    ),
    "explain": ("sidecar.explain", "registry.api.mesh.explain", "weft_cli.commands.explain"),
}
"""The modules of each extra. `weft_cli/program.py` finds their commands by name."""
COMPOSITION_ROOTS = (
    *(f"registry.processes.{it}" for it in ("server", "agent", "log_engine")),
    "registry.api.mesh.routes",
)

IO = (
    *("aiohttp", "asyncio", "grpc", "http", "os", "random", "secrets", "select", "selectors", "signal"),
    *("socket", "ssl", "subprocess", "tempfile", "threading", "time", "urllib.request", "uuid", "uvloop"),
    *("logging", "structlog"),  # a core returns what happened; whoever drives it may log
)

SOURCES = sources()
BY_NAME = {source.name: source for source in SOURCES}
SANS_IO_SOURCES = [source for source in SOURCES if inside(source.name, *SANS_IO)]


def depth(module: str) -> tuple[int, int]:
    """A root's own `__init__.py` lies below its packages."""
    root, package, *_ = f"{module}.".split(".")
    return list(LAYERS).index(root), [*LAYERS[root], package].index(package)


def imports(importer: str, *imported: str):
    own = (it for it in SOURCES if inside(it.name, importer))
    return [(source, it) for source in own for it in source.imports if inside(it.module, *imported)]


def test_layer_diagram_lists_every_package() -> None:
    assert {*LAYERS} == {*ROOTS}
    for root in ("weft_cli", "weft_instance", "registry"):
        assert sorted(LAYERS[root]) == sorted(
            {it.name.split(".")[1] for it in sources(root) if it.name != root}
        )


def test_no_module_imports_from_higher_layer() -> None:
    wrong = [
        f"{source.at(it)}: {it.module} lies above; move the shared part down"
        for root in ROOTS
        for source, it in imports(root, *ROOTS)
        if depth(it.module) < depth(source.name) and source.name != SHIM
    ]
    assert not wrong, "\n".join(wrong)


def test_only_composition_roots_import_an_extra() -> None:
    wrong = [
        f"{source.at(it)}: {it.module} belongs to {extra}; move the shared part out of it"
        for extra, modules in EXTRAS.items()
        for root in ROOTS
        for source, it in imports(root, *modules)
        if not inside(source.name, *modules, *COMPOSITION_ROOTS)
    ]
    assert not wrong, "\n".join(wrong)


def test_listed_extras_exist() -> None:
    assert {module for modules in EXTRAS.values() for module in modules} <= {*BY_NAME}


def test_registry_imports_sidecar_only_for_explain() -> None:
    assert not imports("sidecar", "ca")
    for source, it in imports("registry", "sidecar"):
        assert source.name == "registry.api.mesh.explain", source.at(it)
        assert it.lazy and inside(it.module, "sidecar.explain"), source.at(it)


def test_cli_imports_server_and_proxy_code_lazily() -> None:
    wrong = [
        f"{source.at(it)}: import {it.module} inside the function that needs it"
        for root in ("weft_cli", "weft_doctor", "weft_migrate")
        for source, it in imports(root, "registry", "sidecar", "ca", "weft_migrate.translators")
        if not it.lazy and not inside(source.name, "weft_migrate.translators")
    ]
    assert not wrong, "\n".join(wrong)


def test_imports_within_top_level_package_are_relative() -> None:
    wrong = [
        f"{source.at(found)}: write the import of {found.module} with dots"
        for source in SOURCES
        for found in source.imports
        if not found.relative and inside(found.module, source.root) and not inside(found.module, "weft.pb")
    ]
    assert not wrong, "\n".join(wrong)


def test_listed_sans_io_packages_exist() -> None:
    for package in SANS_IO:
        assert any(inside(source.name, package) for source in SANS_IO_SOURCES), (
            f"{package} is gone: update SANS_IO"
        )


def test_sans_io_packages_do_not_transitively_import_io_modules() -> None:
    wrong = [
        f"{' -> '.join(path)} imports {found}: take what it gives as an argument"
        for source in SANS_IO_SOURCES
        for path, found in reached(source)
        if inside(found, *IO)
    ]
    assert not wrong, "\n".join(wrong)


def reached(source: Source) -> Iterator[tuple[list[str], str]]:
    """Every (path of own modules, imported module) that importing `source` may lead to."""
    seen, waiting = {source.name}, [[source.name]]
    while waiting:
        path = waiting.pop()
        for found in BY_NAME[path[-1]].imports:
            yield path, found.module
            # "a.b.name" is the module a.b, or the module of that name.
            for name in (found.module, found.module.rpartition(".")[0]):
                if name in BY_NAME and name not in seen:
                    seen.add(name)
                    waiting.append([*path, name])


TASK_STARTERS = {"create_task", "ensure_future", "run_coroutine_threadsafe", "TaskGroup"}


def test_only_aio_module_creates_asyncio_tasks() -> None:
    wrong = [
        f"{source.path}:{node.lineno}: use weft.kernel.aio.Tasks.spawn"
        for source in SOURCES
        if source.name != "weft.kernel.aio"
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call) and called(node) in TASK_STARTERS
    ]
    assert not wrong, "\n".join(wrong)


def called(node: ast.Call) -> str:
    if isinstance(node.func, ast.Attribute):
        return node.func.attr
    return node.func.id if isinstance(node.func, ast.Name) else ""
