"""Debian's files, for containers of tests: with systemd and Python, and with Weft where units expect it."""

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from release import deb, standalone, wheels
from release.version import build_version
from tests.support.machines.cache import CACHE, cached
from tests.support.real_processes.released import released_source
from tests.support.sources import PROJECT

PACKAGES = "systemd,systemd-sysv,systemd-resolved,dbus,python3,python3-venv,ca-certificates,iproute2,nftables"
RELEASES = {11: "bullseye", 12: "bookworm", 13: "trixie"}
_ADD = """
export DEBIAN_FRONTEND=noninteractive LANG=C.UTF-8 LC_ALL=C.UTF-8
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
apt-get update -qq
apt-get install -qq --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "$@"
apt-get clean
rm -f /etc/systemd/system/multi-user.target.wants/* /etc/systemd/system/timers.target.wants/* /etc/init.d/*
echo '127.0.0.1 localhost' > /etc/hosts && : > /etc/resolv.conf
"""
_RENAME = """
dpkg-deb --raw-extract "$1" root && cd root
rm DEBIAN/md5sums usr/lib/weft/lib/*/site-packages/weft/__pycache__/__init__.*
sed -i '/^__version__ = /s/"$/.next"/' usr/lib/weft/lib/*/site-packages/weft/__init__.py
sed -i 's/+standalone/.next&/' DEBIAN/control DEBIAN/postinst
dpkg-deb -Znone --build . ../weft.deb >/dev/null
"""
_BUILD_RELEASE = """
import pathlib, sys
from release import deb, standalone, wheels
folder = pathlib.Path(sys.argv[1])
wheel = wheels.build(folder)
standalone.build(wheel, folder / "home")
deb.build(wheel, folder / "home")
"""
_PACK = 'tar -C "$1" --transform "s,^[.],weft-$2,S" -cf - . | gzip -1 > weft.tgz'


def base_tree(release: int = 12) -> Path:
    """It takes 400 MB, and two minutes to build."""
    packages = PACKAGES.replace("systemd-resolved,", "") if release == 11 else PACKAGES  # part of its systemd
    command = ["debootstrap", "--variant=minbase", f"--include={packages}", RELEASES[release]]

    def build(tree: Path) -> None:
        done = subprocess.run([*command, tree], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
        (tree / "usr/bin/python").symlink_to("python3")
        shutil.rmtree(tree / "var/cache/apt/archives")

    return cached("base", command, build)


def with_packages(base: Path, packages: Sequence[str]) -> Path:
    def build(tree: Path) -> None:
        subprocess.run(["cp", "--archive", base, tree], check=True)  # apt writes into old files
        _add_packages(tree, packages)

    return cached("debian", (base.name, packages, _ADD), build) if packages else base


def link_tree(kept: Path, tree: Path) -> None:
    """A copy that shares its files by hard links, so `tree` must be on the file system of CACHE."""
    subprocess.run(["cp", "--archive", "--link", kept, tree], check=True)
    # Each tree needs its own lock files, or dpkg refuses to run in two trees at once.
    dpkg = kept / "var/lib/dpkg"
    subprocess.run(["cp", "--archive", "--remove-destination", dpkg, tree / "var/lib"], check=True)


def _add_packages(tree: Path, packages: Sequence[str]) -> None:
    """None of their units starts, now or at a boot."""
    for name in ("hosts", "resolv.conf"):  # apt reaches its mirror as it does outside
        (tree / "etc" / name).unlink(missing_ok=True)
        shutil.copy(f"/etc/{name}", tree / "etc")
    command = ["unshare", "--pid", "--fork", "--kill-child", "chroot", tree, "sh", "-ec", _ADD, "add"]
    done = subprocess.run([*command, *packages], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]


def with_python(base: Path) -> Path:
    """With the project's Python as `python` and `python3`, as in the official image."""

    def build(tree: Path) -> None:
        link_tree(base, tree)
        subprocess.run([PROJECT / ".ci/add-python", tree], check=True)

    return cached("python", (base.name, wheels.PYTHON), build)


def _debians_python() -> Path:
    """This machine's, with pip. It builds wheels for a tree of Debian 12."""
    backends = "hatchling", "wheel"

    def build(folder: Path) -> None:
        subprocess.run(["/usr/bin/python3", "-m", "venv", folder], check=True)
        install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", *backends]
        subprocess.run([folder / "bin/python", *install], check=True)

    return cached("builder", backends, build) / "bin/python"


def add_venv(tree: Path, inside: str, requirements: Sequence[str]) -> None:
    """With exactly these packages of PyPI, on top of Debian's. They name all that they depend on."""
    folder = f"{inside}-wheels"
    pip = [_debians_python(), "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*pip, "-w", f"{tree}{folder}", *requirements], check=True)
    make = f"python3 -m venv --system-site-packages {inside}"
    install = f"{inside}/bin/pip install --quiet --no-index --ignore-installed {folder}/*.whl"
    subprocess.run(["chroot", tree, "sh", "-c", f"{make} && {install} && rm -r {folder}"], check=True)


def _of_today(name: str, inputs: object, build: Callable[[Path], object]) -> Path:
    """Caches a build of today's sources. Those of other sources are deleted after a day."""
    kept = cached(f"today-{name}", (build_version(), inputs), build)
    for lock in CACHE.glob("today-*.lock"):
        with suppress(FileNotFoundError):
            if lock.stat().st_mtime < time.time() - 86_400:
                lock.unlink()
                shutil.rmtree(lock.with_suffix(""))
    return kept


def _wheel() -> Path:
    return next(_of_today("wheel", sys.version, wheels.build).iterdir())


def standalone_home() -> Path:
    assert not standalone.lack(), standalone.lack()
    return _of_today("standalone", (), lambda it: standalone.build(_wheel(), it))


def package() -> Path:
    assert not deb.lack(), deb.lack()

    def build(folder: Path) -> None:
        folder.mkdir()
        deb.build(Path(shutil.copy(_wheel(), folder)), standalone_home())

    return next(_of_today("package", (), build).glob("*.deb"))


def archive() -> Path:
    def build(folder: Path) -> None:
        folder.mkdir()
        _pack(standalone_home(), build_version(), folder)

    return _of_today("archive", _PACK, build) / "weft.tgz"


def next_version() -> Path:
    """A folder with `weft.deb` and `weft.tgz`: today's standalone build, whose version ends in `.next`."""

    def build(folder: Path) -> None:
        folder.mkdir()
        subprocess.run(["sh", "-ec", _RENAME, "rename", package()], cwd=folder, check=True)
        _pack(folder / "root/usr/lib/weft", f"{build_version()}.next", folder)
        shutil.rmtree(folder / "root")

    return _of_today("next", (_RENAME, _PACK), build)


def _pack(home: Path, version: str, folder: Path) -> None:
    subprocess.run(["sh", "-ec", _PACK, "pack", home, version], cwd=folder, check=True)


def released_package(commit: str) -> Path:
    """Built by that release's own code."""

    def build(folder: Path) -> None:
        folder.mkdir()
        source = released_source(folder, commit, ())
        subprocess.run([sys.executable, "-c", _BUILD_RELEASE, folder], cwd=source, check=True)
        shutil.rmtree(folder / "home")

    return next(cached("package", commit, build).glob("*.deb"))


def with_weft(base: Path) -> Path:
    return _of_today("tree", base.name, lambda tree: _install(base, package(), tree))


def with_release(base: Path, commit: str) -> Path:
    return cached("release", (base.name, commit), lambda it: _install(base, released_package(commit), it))


def _install(base: Path, file: Path, tree: Path) -> None:
    link_tree(base, tree)
    shutil.copy(file, tree / "weft.deb")
    run_in(tree, "dpkg --force-unsafe-io --install weft.deb >/dev/null && rm weft.deb")
    shutil.rmtree(tree / "var/log/journal", ignore_errors=True)  # as a boot would, which so changes nothing


def run_in(tree: Path, script: str) -> None:
    subprocess.run(["chroot", tree, "sh", "-ec", script], check=True, env={"PATH": "/usr/sbin:/usr/bin"})
