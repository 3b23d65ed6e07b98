"""The standalone build: Weft, its libraries and conda-forge's CPython, in a directory that can be moved.

A build for another processor runs none of that processor's code, so it needs no emulator. The same version of
Python for the builder's processor installs the libraries, runs Cython and writes the bytecode.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from .processors import NATIVE, Processor
from .version import PROJECT
from .wheels import BUILD_LOCK, LOCK, PYTHON, pip

GLIBC = (2, 28)
_STDLIB = f"lib/python{PYTHON}"
_LIBRARIES = f"{_STDLIB}/site-packages"
# OpenSSL reads its configuration below the prefix that is written into it. So only root may write there.
_PREFIX = "/opt/weft"
_OF_GLIBC = re.compile(r"(lib(c|m|dl|rt|util|pthread)|ld-linux-(x86-64|aarch64))\.so\.\d")
_UNUSED = shutil.ignore_patterns(
    *("__pycache__", "config-3*", "ensurepip", "idlelib", "pydoc_data", "test", "turtle*"),
    *("_test*.so", "*_test.*.so", "*xx*.so", "*tkinter*", "*curses*", "*sqlite3*"),
    *("_uuid.*.so", "_zstd.*.so", "readline.*.so", "site-packages"),
)
_NOTICE = f"""Each folder here has the licence of one bundled program, and the recipe that names its sources.
Each Python library has its licence in its .dist-info directory in {_LIBRARIES}.
"""
# A build's folder has the processor in its name.
_COMPILE = """
import platform, sys
from sidecar.compiled import BUILDS, build, current_build
BUILDS.mkdir()
build.compile_into(BUILDS / current_build().name.replace(platform.machine(), sys.argv[1]), sys.argv[2])
"""


def lack(processor: Processor = NATIVE) -> str:
    """Returns why this machine cannot make the build, or "" if it can."""
    if not NATIVE.is_native:
        return "the standalone build needs an x86-64 or arm64 machine"
    if not (processor.is_native or shutil.which(processor.tool("gcc"))):
        return f"the standalone build needs a cross compiler: install crossbuild-essential-{processor.debian}"
    return "" if shutil.which("micromamba") else "the standalone build needs micromamba"


def build(wheel: Path, home: Path, processor: Processor = NATIVE) -> None:
    """Makes the directory `home`. Raises ValueError if it would need more of a machine than GLIBC."""
    with tempfile.TemporaryDirectory() as temporary:
        conda = Path(temporary, processor.conda)
        native = Path(temporary, NATIVE.conda)
        packages = _install_python(conda, processor)
        if not processor.is_native:
            _install_python(native, NATIVE)
        _add_licences(home / "licenses", packages.values())
        shutil.copytree(conda / _STDLIB, home / _STDLIB, ignore=_UNUSED)
        for folder in ("bin", "libexec"):
            (home / folder).mkdir()
        shutil.copy(conda / "bin/python", home / "libexec/weft")  # `ps` and `top` show this name
        (home / "bin/python").symlink_to("../libexec/weft")
        shutil.copy(PROJECT / "release/launcher", home / "bin/weft")
        _add_weft(home / _LIBRARIES, wheel, native, processor)
        if not wheel.name.endswith(f"-cp{PYTHON.replace('.', '')}-linux_{processor.machine}.whl"):
            headers = Path(packages["python"]["extracted_package_dir"], f"include/python{PYTHON}")
            _compile_hot_path(home / _LIBRARIES, native, headers, processor)
        _add_c_libraries(home, conda, processor)
        # The bytecode stays valid when a copy changes the times of the sources.
        compiling = ["compileall", "-qf", "-j0", "--invalidation-mode=unchecked-hash", "-s", str(home)]
        subprocess.run([native / "bin/python", "-I", "-m", *compiling, home / _STDLIB], check=True)
    own = [binary for binary in _binaries(home) if not binary.is_relative_to(home / _LIBRARIES)]
    subprocess.run([processor.tool("strip"), "--strip-debug", *own], check=True, capture_output=True)
    shutil.copy(PROJECT / "LICENSE", home)
    subprocess.run(["chmod", "-R", "u=rwX,go=rX", home], check=True)


def archive(home: Path, folder: Path, processor: Processor = NATIVE) -> Path:
    file = folder / f"{home.name}-linux-{processor.machine}.tgz"
    owner = ["--owner=0", "--group=0", "--numeric-owner"]
    subprocess.run(["tar", "--sort=name", *owner, "-czf", file, "-C", home.parent, home.name], check=True)
    return file


def _install_python(conda: Path, processor: Processor) -> dict[str, dict[str, Any]]:
    """Returns conda's record of each package, by its name."""
    lock = processor.python_lock
    pins = dict(line.split() for line in lock.read_text().splitlines() if not line.startswith("#"))
    options = ["--no-deps", "--no-pyc", "--always-copy", "--override-channels", "--channel=conda-forge"]
    place = [f"--platform={processor.conda}", f"--prefix={conda}", f"--relocate-prefix={_PREFIX}"]
    subprocess.run(["micromamba", "create", "--quiet", "--yes", *options, *place, *pins], check=True)
    records = {}
    for pin, digest in pins.items():
        record = json.loads((conda / "conda-meta" / f"{pin.replace('=', '-')}.json").read_text())
        if record["sha256"] != digest:
            raise ValueError(f"{pin} has the SHA-256 {record['sha256']}, not that of {lock.name}")
        records[record["name"]] = record
    return records


def _add_licences(licences: Path, records: Iterable[dict[str, Any]]) -> None:
    for record in records:
        package = Path(record["extracted_package_dir"])
        folder = licences / "{name}-{version}".format(**record)
        (texts,) = package.glob("*/licenses")
        shutil.copytree(texts, folder)
        for recipe in package.glob("info/recipe/*.yaml"):
            shutil.copy(recipe, folder)
        if record["license"].startswith("GPL-3"):  # GCC's packages hold only their exception to it
            shutil.copy("/usr/share/common-licenses/GPL-3", folder)
    (licences / "README").write_text(_NOTICE)


def _install_libraries(lock: Path, folder: Path, native: Path, processor: Processor) -> None:
    # pip prefers earlier tags. Only caio's wheel needs the last.
    tags = [*(f"manylinux_2_{minor}" for minor in range(GLIBC[1], 4, -1)), "manylinux2014", "manylinux_2_34"]
    platforms = (f"--platform={tag}_{processor.machine}" for tag in tags)
    (own_pip,) = (native / _STDLIB).glob(
        "ensurepip/_bundled/pip-*.whl"
    )  # the builder's may be too old for it
    program = (native / "bin/python", "-I", own_pip / "pip")
    pip("install", "--no-compile", *platforms, "--target", folder, "--requirement", lock, program=program)


def _add_weft(libraries: Path, wheel: Path, native: Path, processor: Processor) -> None:
    _install_libraries(LOCK, libraries, native, processor)
    shutil.rmtree(libraries / "bin")
    with zipfile.ZipFile(wheel) as files:
        files.extractall(libraries)


def _compile_hot_path(libraries: Path, native: Path, headers: Path, processor: Processor) -> None:
    shutil.rmtree(libraries / "sidecar/compiled/builds", ignore_errors=True)
    _install_libraries(BUILD_LOCK, native / _LIBRARIES, native, NATIVE)
    # The builder's CC and CFLAGS are for its own processor.
    cross = {} if processor.is_native else {"CC": processor.tool("gcc"), "CFLAGS": ""}
    command: list[str | Path] = [native / "bin/python", "-Esc", _COMPILE, processor.machine, headers]
    subprocess.run(command, cwd=libraries, env=os.environ | cross, check=True)


def _add_c_libraries(home: Path, conda: Path, processor: Processor) -> None:
    """Copies each shared library that a binary needs, apart from glibc."""
    # Where caio's extension cannot load, a server writes its log from a thread of Python.
    pending = [binary for binary in _binaries(home) if binary.parent.name != "caio"]
    present = {path.name for path in pending}
    while pending:
        for name in sorted(needed_by(binary := pending.pop()) - present):
            if not (conda / "lib" / name).exists():
                raise ValueError(
                    f"{binary.name} needs {name}; add its package to {processor.python_lock.name}"
                )
            pending.append(Path(shutil.copy(conda / "lib" / name, home / "lib")))
            present.add(name)


def needed_by(binary: Path) -> set[str]:
    """The libraries that a binary loads, apart from glibc. Raises ValueError if it needs a newer glibc."""
    headers = subprocess.check_output(["objdump", "-p", binary], text=True, env=os.environ | {"LC_ALL": "C"})
    for version in re.findall(r"\bGLIBC_(\S+)", headers):
        if not version[0].isdigit() or tuple(map(int, version.split("."))) > GLIBC:
            raise ValueError(f"{binary.name} needs GLIBC_{version}; build on Debian 12")
    return {library for library in re.findall(r"NEEDED +(\S+)", headers) if not _OF_GLIBC.fullmatch(library)}


def _binaries(home: Path) -> Iterator[Path]:
    yield home / "libexec/weft"
    yield from (path for path in home.rglob("*.so*") if ".so" in path.suffixes)
