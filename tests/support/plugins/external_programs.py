"""Programs that some tests talk to and that no Python package brings.

A test says `@pytest.mark.peer("h2load")`. Where the program is missing the test is skipped by name, with
the command that installs it; where WEFT_REQUIRE_PEERS=1 (CI) it fails, so that a skip is never silent.
"""

import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

DEBIAN_PACKAGES = {
    "ansible-playbook": "ansible-core",
    "dig": "bind9-dnsutils",
    "dnsmasq": "dnsmasq-base",
    "haproxy": "haproxy",
    "nginx": "nginx-light",
    "gunicorn": "gunicorn",
    "curl": "curl",
    "zsh": "zsh",
    "pebble": "pebble",
    "h2load": "nghttp2-client",
    "chromium": "chromium",
    "nghttp": "nghttp2-client",
    "nghttpd": "nghttp2-server",
    "etcd": "etcd-server",
    "strace": "strace",
    "etcdctl": "etcd-client",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "systemctl": "systemd",
    "systemd-analyze": "systemd",
    "systemd-nspawn": "systemd-container",
    "debootstrap": "debootstrap",
    "dockerd": "docker.io",
    "docker": "docker.io",
    "docker-compose": "docker-compose",
    "nft": "nftables",
    "iptables": "iptables",
    "conntrack": "conntrack",
    "ss": "iproute2",
    "tinyproxy": "tinyproxy-bin",
    "pg_ctlcluster": "postgresql",
    "redis-server": "redis-server",
    "redis-cli": "redis-tools",
    "aarch64-linux-gnu-gcc": "crossbuild-essential-arm64",
    "qemu-aarch64-static": "qemu-user-static",
}
"""Program -> the Debian package that holds it."""

TOOLCHAINS = {"gcc": "GCC 16", "go": "Go 1.27", "node": "Node.js 26", "npm": "Node.js 26"}
"""Program -> its toolchain, of which Debian 12 has only an older version."""

BUILT = {
    "grpc-go-client": "tests/interop/build-grpc-go",
    "grpc-go-server": "tests/interop/build-grpc-go",
    "busy-grpc-go": "tests/interop/build-grpc-go",
    "honcho": "tests/interop/install-honcho",
    "spring-consul": "tests/interop/build-spring-consul",
    "spring-shop": "tests/interop/build-spring-consul",
    "upstream-prometheus": "tests/interop/install-consul-peers upstream-prometheus",
    "oidc-provider": "tests/interop/install-oidc-provider",
    **{
        f"{kind}-{language}": f"tests/interop/build-grpc-programs {kind}-{language}"
        for kind in ("xds", "differential")
        for language in ("go", "java", "node")
    },
    **{it: f"tests/interop/install-consul-peers {it}" for it in ("consul", "nomad", "vault", "traefik")},
}
"""Program -> what builds or installs it, where Debian has none."""

MISSING = "is not installed"

_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
_PATH = os.pathsep.join(  # nghttpd is in sbin
    [os.environ.get("PATH", os.defpath), "/usr/sbin", "/sbin", str(_CACHE / "weft" / "bin")]
)


def find(program: str) -> str | None:
    """The program's path, or None where it is not installed."""
    return shutil.which(program, path=_PATH)


def require(program: str) -> str:
    """The program's path."""
    if not (path := find(program)):
        missing(f"{program} {MISSING}: {_install_hint(program)}")
    return path


def _install_hint(program: str) -> str:
    if program in TOOLCHAINS:
        return f"install {TOOLCHAINS[program]}"
    return BUILT.get(program) or f"apt-get install {DEBIAN_PACKAGES.get(program, program)}"


def missing(problem: str) -> NoReturn:
    """Skips the running test, or fails it in CI."""
    if os.environ.get("WEFT_REQUIRE_PEERS") == "1":
        pytest.fail(problem, pytrace=False)
    pytest.skip(problem)
