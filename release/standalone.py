"""The standalone build: Weft, its libraries and conda-forge's CPython, in a directory that can be moved."""

import json
import os
import platform
import re
import shutil
import subprocess
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from .version import PROJECT
from .wheels import BUILD_LOCK, LOCK, pip

GLIBC = (2, 28)
PYTHON_LOCK = PROJECT / "release/python.txt"
PYTHON = "3.11"
_STDLIB = f"lib/python{PYTHON}"
_LIBRARIES = f"{_STDLIB}/site-packages"
# OpenSSL reads its configuration below the prefix that is written into it. So only root may write there.
_PREFIX = "/opt/weft"
_OF_GLIBC = re.compile(r"(lib(c|m|dl|rt|util|pthread)|ld-linux-x86-64)\.so\.\d")
_UNUSED = shutil.ignore_patterns(
    *("__pycache__", "config-3*", "ensurepip", "idlelib", "lib2to3", "pydoc_data", "test", "turtle*"),
    *("_test*.so", "*_test.*.so", "*xx*.so", "*tkinter*", "*curses*", "*sqlite3*"),
    *("_crypt.*.so", "_uuid.*.so", "nis.*.so", "readline.*.so", "site-packages"),
)
_NOTICE = f"""Each folder here has the licence of one bundled program, and the recipe that names its sources.
Each Python library has its licence in its .dist-info directory in {_LIBRARIES}.
"""


def lack() -> str:
    """Returns why this machine cannot make the build, or "" if it can."""
    if platform.machine() != "x86_64":
        return "the standalone build is only for x86-64"
    return "" if shutil.which("micromamba") else "the standalone build needs micromamba"


def build(wheel: Path, home: Path) -> None:
    """Makes the directory `home`. Raises ValueError if it would need more of a machine than GLIBC."""
    with tempfile.TemporaryDirectory() as temporary:
        conda = Path(temporary, "conda")
        _install_python(conda, home / "licenses")
        shutil.copytree(conda / _STDLIB, home / _STDLIB, ignore=_UNUSED)
        for folder in ("bin", "libexec"):
            (home / folder).mkdir()
        shutil.copy(conda / "bin/python", home / "libexec/weft")  # `ps` and `top` show this name
        (home / "bin/python").symlink_to("../libexec/weft")
        shutil.copy(PROJECT / "release/launcher", home / "bin/weft")
        _add_weft(home / _LIBRARIES, wheel, conda / "bin/python")
        _add_c_libraries(home, conda)
    own = [it for it in _binaries(home) if not it.is_relative_to(home / _LIBRARIES)]
    subprocess.run(["strip", "--strip-debug", *own], check=True, capture_output=True)
    # The bytecode stays valid when a copy changes the times of the sources.
    compiling = ["compileall", "-qf", "-j0", "--invalidation-mode=unchecked-hash", "-s", str(home)]
    subprocess.run([home / "bin/python", "-I", "-m", *compiling, home / _STDLIB], check=True)
    shutil.copy(PROJECT / "LICENSE", home)
    subprocess.run(["chmod", "-R", "u=rwX,go=rX", home], check=True)


def archive(home: Path, folder: Path) -> Path:
    file = folder / f"{home.name}-linux-x86_64.tgz"
    owner = ["--owner=0", "--group=0", "--numeric-owner"]
    subprocess.run(["tar", "--sort=name", *owner, "-czf", file, "-C", home.parent, home.name], check=True)
    return file


def _install_python(conda: Path, licences: Path) -> None:
    pins = dict(it.split() for it in PYTHON_LOCK.read_text().splitlines() if not it.startswith("#"))
    options = ["--no-deps", "--no-pyc", "--always-copy", "--override-channels", "--channel=conda-forge"]
    place = [f"--prefix={conda}", f"--relocate-prefix={_PREFIX}"]
    subprocess.run(["micromamba", "create", "--quiet", "--yes", *options, *place, *pins], check=True)
    for pin, digest in pins.items():
        record = json.loads((conda / "conda-meta" / f"{pin.replace('=', '-')}.json").read_text())
        if record["sha256"] != digest:
            raise ValueError(f"{pin} has the SHA-256 {record['sha256']}, not that of {PYTHON_LOCK.name}")
        package, folder = (
            Path(record["extracted_package_dir"]),
            licences / "{name}-{version}".format(**record),
        )
        (texts,) = package.glob("*/licenses")
        shutil.copytree(texts, folder)
        for recipe in package.glob("info/recipe/*.yaml"):
            shutil.copy(recipe, folder)
        if record["license"].startswith("GPL-3"):  # GCC's packages hold only their exception to it
            shutil.copy("/usr/share/common-licenses/GPL-3", folder)
    (licences / "README").write_text(_NOTICE)


def _add_weft(libraries: Path, wheel: Path, python: Path) -> None:
    # pip prefers earlier tags. caio's wheel has only the last, but only its thread_aio needs that glibc.
    tags = [*(f"manylinux_2_{it}" for it in range(GLIBC[1], 4, -1)), "manylinux2014", "manylinux_2_34"]
    install = [f"--python={python}", "install", "--no-compile", *(f"--platform={it}_x86_64" for it in tags)]
    pip(*install, "--target", libraries, "--requirement", LOCK)
    shutil.rmtree(libraries / "bin")
    next(libraries.glob("caio/thread_aio.*.so")).unlink()
    with zipfile.ZipFile(wheel) as files:
        files.extractall(libraries)
    if f"-cp{PYTHON.replace('.', '')}-" not in wheel.name:
        shutil.rmtree(libraries / "sidecar/compiled/builds", ignore_errors=True)
        pip(*install, "--target", python.parents[1] / _LIBRARIES, "--requirement", BUILD_LOCK)
        code = "from sidecar.compiled.build import build_in_place; build_in_place()"
        subprocess.run([python, "-Esc", code], cwd=libraries, check=True)


def _add_c_libraries(home: Path, conda: Path) -> None:
    """Copies each shared library that a binary needs, apart from glibc."""
    pending = list(_binaries(home))
    present = {it.name for it in pending}
    while pending:
        for name in sorted(needed_by(binary := pending.pop()) - present):
            if not (conda / "lib" / name).exists():
                raise ValueError(f"{binary.name} needs {name}; add its package to {PYTHON_LOCK.name}")
            pending.append(Path(shutil.copy(conda / "lib" / name, home / "lib")))
            present.add(name)


def needed_by(binary: Path) -> set[str]:
    """The libraries that a binary loads, apart from glibc. Raises ValueError if it needs a newer glibc."""
    headers = subprocess.check_output(["objdump", "-p", binary], text=True, env=os.environ | {"LC_ALL": "C"})
    for version in re.findall(r"\bGLIBC_(\S+)", headers):
        if not version[0].isdigit() or tuple(map(int, version.split("."))) > GLIBC:
            raise ValueError(f"{binary.name} needs GLIBC_{version}; build on Debian 12")
    return {it for it in re.findall(r"NEEDED +(\S+)", headers) if not _OF_GLIBC.fullmatch(it)}


def _binaries(home: Path) -> Iterator[Path]:
    yield home / "libexec/weft"
    yield from (it for it in home.rglob("*.so*") if ".so" in it.suffixes)
