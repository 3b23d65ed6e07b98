"""Compiles the hot path. pip runs this through `hatch_build.py`, and `make setup` runs it as a program."""

import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path

from . import (
    BUILDS,
    MODULES,
    PLAIN_VARIABLE,
    TWIN,
    current_build,
    extension_of,
    is_loadable,
    is_plain_forced,
    source_of,
)
from .declarations import module

CHECKS = "boundscheck=True,wraparound=True,nonecheck=True,overflowcheck=True"
_DIRECTIVES = (
    "annotation_typing=False,infer_types=True,binding=False,auto_pickle=False,emit_code_comments=False"
)
_FLAGS = ("-shared", "-fPIC", "-O2", "-w", "-fwrapv", "-fno-plt", "-fstack-protector-strong", "-DNDEBUG")
JOBS_MAX = 8  # limits parallel compilers, which could use up the memory of a machine with many cores
CACHE_VARIABLE = "WEFT_BUILD_CACHE"  # names a folder that caches extensions by a digest of their inputs


class BuildFailed(Exception):
    """Cython or the C compiler has refused a module."""


class NoCompiler(BuildFailed):
    """Expected. No working C compiler was found. The message is one line for the user."""


def build_in_place() -> None:
    """Makes `current_build()` unless it exists, and deletes stale builds. Raises BuildFailed."""
    folder = current_build()
    if is_loadable(folder):
        return
    with tempfile.TemporaryDirectory() as temporary:
        compile_into(built := Path(temporary, folder.name))
        for stale in BUILDS.glob(f"{folder.name.rpartition('-')[0]}-*"):
            shutil.rmtree(stale)
        shutil.copytree(built, folder.with_suffix(".partial")).rename(folder)


def _compiler_command(stage: Path, headers: str) -> list[str]:
    """The compiler's command line, from the variables CC and CFLAGS. Raises NoCompiler."""
    named = shlex.split(os.environ.get("CC", "")) or ["cc"]
    command = [*named, *_FLAGS, f"-I{headers or sysconfig.get_path('include')}"]
    (stage / "probe.c").write_text("#include <Python.h>\n")
    try:
        _run([*command, "probe.c"], stage)
    except (OSError, BuildFailed) as error:
        lack = "is not installed" if isinstance(error, OSError) else "fails on Python.h"
        raise NoCompiler(
            f"weft: the C compiler {named[0]} {lack}, so sidecars run as plain Python and need more CPU; "
            "install build-essential and Python's headers, then install Weft again"
        ) from None
    return command + shlex.split(os.environ.get("CFLAGS", ""))


def compile_into(folder: Path, headers: str = "") -> None:
    """Compiles all MODULES into `folder`, in parallel. `headers` is the folder with the Python.h of another
    Python, such as one for the processor of a cross compiler. Raises BuildFailed."""
    jobs = min(len(os.sched_getaffinity(0)), JOBS_MAX)
    with tempfile.TemporaryDirectory() as stage, ThreadPoolExecutor(jobs) as pool:
        command = _compiler_command(Path(stage), headers)
        sources = {name: _stage_source(name, Path(stage)) for name in MODULES}
        folder.mkdir(exist_ok=True)
        largest_first = sorted(MODULES, key=lambda name: -sources[name].stat().st_size)
        list(
            pool.map(lambda name: _compile(sources[name], extension_of(name, folder), command), largest_first)
        )


def _stage_source(name: str, stage: Path) -> Path:
    """Writes a module's input files for Cython. Returns the path of its source."""
    source = source_of(name, ".pyx" if name == TWIN else ".py", stage)
    source.parent.mkdir(parents=True, exist_ok=True)
    for package in source.parents[:2]:
        (package / "__init__.py").touch()
    if name == TWIN:
        for suffix in (".pyx", ".pxd"):
            shutil.copy(source_of(name, suffix), source.parent)
    else:
        source.write_text(module(name).source(), encoding="utf-8")
        source.with_suffix(".pxd").write_text(module(name).pxd())
    return source


def _compile(source: Path, extension: Path, command: Sequence[str]) -> None:
    stage = source.parents[2]
    cython = ["-m", "cython", "-3", "-X", f"{CHECKS},{_DIRECTIVES}", str(source.relative_to(stage))]
    inputs = [
        path.read_bytes() for path in (source, *sorted(_collect_pxds(source.with_suffix(".pxd"), set())))
    ]
    digest = hashlib.sha256(repr((inputs, cython, command, version("cython"), sys.version)).encode())
    cached = Path(os.environ.get(CACHE_VARIABLE) or stage, f"{digest.hexdigest()[:32]}.so").absolute()
    if not cached.exists():
        cached.parent.mkdir(parents=True, exist_ok=True)
        partial = cached.with_suffix(f".{os.getpid()}")
        _run([sys.executable, *cython], stage)
        _run([*command, str(source.with_suffix(".c").relative_to(stage)), "-o", str(partial)], stage)
        partial.replace(cached)
    shutil.copy(cached, extension)


def _collect_pxds(pxd: Path, files: set[Path]) -> set[Path]:
    if pxd not in files:
        files.add(pxd)
        for name in re.findall(r"^from (sidecar\S+) cimport", pxd.read_text(), re.MULTILINE):
            _collect_pxds(source_of(name, ".pxd", pxd.parents[2]), files)
    return files


def _run(command: Sequence[str], folder: Path) -> None:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise BuildFailed(f"{done.stderr}{shlex.join(command)} failed. {PLAIN_VARIABLE}=1 skips compiling.")


if __name__ == "__main__":
    try:
        if not is_plain_forced():
            build_in_place()
    except NoCompiler as lack:
        print(lack, file=sys.stderr)
    except BuildFailed as failed:
        sys.exit(str(failed))
