"""Debian's files, for containers of tests: with systemd and Python, and with Weft where units expect it."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from release import deb, wheels
from release.version import build_version

PACKAGES = "systemd,systemd-sysv,systemd-resolved,dbus,python3,python3-venv,ca-certificates,iproute2,nftables"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "weft" / "proving"
_ADD = """
export DEBIAN_FRONTEND=noninteractive LANG=C.UTF-8 LC_ALL=C.UTF-8
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
apt-get update -qq
apt-get install -qq --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "$@"
apt-get clean
rm -f /etc/systemd/system/multi-user.target.wants/* /etc/systemd/system/timers.target.wants/* /etc/init.d/*
echo '127.0.0.1 localhost' > /etc/hosts && : > /etc/resolv.conf
"""


def make_tree(tree: Path) -> None:
    """Unless it is there. It takes 400 MB, and the first one takes two minutes."""
    if (tree / "etc/debian_version").exists():
        return
    kept = CACHE / f"base-{hashlib.sha256(PACKAGES.encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with kept.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not kept.exists():
            shutil.rmtree(unfinished := kept.with_suffix(".unfinished"), ignore_errors=True)
            _bootstrap(unfinished)
            unfinished.rename(kept)
    subprocess.run(["cp", "--archive", "--no-target-directory", kept, tree], check=True)


def _bootstrap(tree: Path) -> None:
    command = ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm", str(tree)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    (tree / "usr/bin/python").symlink_to("python3")


def add_packages(tree: Path, packages: list[str]) -> None:
    """None of their units starts, now or at a boot."""
    for name in ("hosts", "resolv.conf"):  # apt reaches its mirror as it does outside
        (tree / "etc" / name).unlink(missing_ok=True)
        shutil.copy(f"/etc/{name}", tree / "etc")
    command = ["unshare", "--pid", "--fork", "--kill-child", "chroot", tree, "sh", "-ec", _ADD, "add"]
    done = subprocess.run([*command, *packages], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]


def add_venv(tree: Path, inside: str, requirements: Sequence[str]) -> None:
    """With exactly these packages of PyPI, on top of Debian's. They name all that they depend on."""
    folder = f"{inside}-wheels"
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*pip, "-w", f"{tree}{folder}", *requirements], check=True)
    make = f"python3 -m venv --system-site-packages {inside}"
    install = f"{inside}/bin/pip install --quiet --no-index --ignore-installed {folder}/*.whl"
    subprocess.run(["chroot", tree, "sh", "-c", f"{make} && {install} && rm -r {folder}"], check=True)


def package() -> Path:
    """The Debian package of today's sources. It is kept for a day."""
    assert not deb.lack(), deb.lack()
    kept = CACHE / f"package-{build_version()}-{deb.PYTHON}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "package.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for old in CACHE.glob("package-*"):
            if old != kept and old.stat().st_mtime < time.time() - 86_400:
                shutil.rmtree(old)
        if not kept.exists():
            shutil.rmtree(unfinished := CACHE / "package-unfinished", ignore_errors=True)
            deb.build(wheels.build(unfinished))
            unfinished.rename(kept)
    return next(kept.glob("*.deb"))


def install_package(tree: Path) -> None:
    shutil.copy(package(), tree / "weft.deb")
    install = "dpkg --force-unsafe-io --install weft.deb >/dev/null && rm weft.deb"
    subprocess.run(["chroot", tree, "sh", "-c", install], check=True)


def install_weft(tree: Path) -> None:
    """As after an install from a wheel: the units are the operator's own copies."""
    install_package(tree)
    shutil.rmtree(tree / "usr/lib/weft")
    for unit in (tree / "usr/lib/systemd/system").glob("weft-*.service"):
        unit.rename(tree / "etc/systemd/system" / unit.name)
