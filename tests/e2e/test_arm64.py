"""The standalone build for arm64, built on this machine and run under qemu-user."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from pathlib import Path

import grpc
import pytest

from release import deb, standalone, wheels
from release.processors import ARM64
from tests.support.plugins import external_programs
from tests.support.plugins.own_network import outside
from tests.support.processes import Child, free_port
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.heavy,
    pytest.mark.peer("qemu-aarch64-static"),
    pytest.mark.peer("aarch64-linux-gnu-gcc"),
]
LIBRARIES = f"lib/python{standalone.PYTHON}/site-packages"
GLIBC = "/usr/aarch64-linux-gnu"  # of Debian's libc6-arm64-cross
START_S = 300  # emulated Python takes many times as long to import
COMPILED_TEST_TOOLS = ("hypothesis", "jsonschema-rs", "markupsafe")
NOT_EMULATED = (
    "process_metrics_are_exposed",  # qemu-user makes up /proc/self/stat, with zeros for memory
    # These need sock_diag(7), a netlink protocol that qemu-user refuses.
    "test_http1_half_closed",
    "tcp_check_is_supported",
    "tcp_reset_is_a_failure_only",
)
ORDERS = """
import concurrent.futures, sys, grpc

def echo(request, context):
    caller = dict(context.invocation_metadata())["x-forwarded-client-cert"]
    context.set_trailing_metadata([("caller", caller)])
    return request

server = grpc.server(concurrent.futures.ThreadPoolExecutor(2))
methods = {"Echo": grpc.unary_unary_rpc_method_handler(echo)}
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Orders", methods)])
server.add_insecure_port("127.0.0.1:" + sys.argv[1])
server.start()
server.wait_for_termination()
"""


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the archive and the package, as `make dist` builds them."""
    if lack := standalone.lack(ARM64) or deb.lack():
        external_programs.missing(lack)
    folder, home = tmp_path_factory.mktemp("dist"), tmp_path_factory.mktemp("build") / "weft"
    with outside():
        standalone.build(wheel := wheels.build(folder, is_plain=True), home, ARM64)
    standalone.archive(home, folder, ARM64)
    deb.build(wheel, home, ARM64)
    return folder


@pytest.fixture(scope="module")
def home(dist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked archive. A script that starts the emulator takes the place of its Python, so that Weft's
    processes can start each other without a change to the machine's binfmt_misc."""
    folder = tmp_path_factory.mktemp("arm64")
    subprocess.run(
        ["tar", "-xf", dist / "weft-linux-aarch64.tgz", "--strip-components=1"], cwd=folder, check=True
    )
    python = folder / "libexec/weft"
    emulator = [
        external_programs.require("qemu-aarch64-static"),
        "-L",
        GLIBC,
        "-0",
        str(folder / "bin/python"),
    ]
    python.write_text(
        f'#!/bin/sh\nexec {shlex.join([*emulator, str(python.rename(f"{python}.arm64"))])} "$@"\n'
    )
    python.chmod(0o755)
    return folder


@contextmanager
def running(home: Path, log: Path, *words: str) -> Iterator[None]:
    ready = log.with_suffix(".ready")
    command = [home / "bin/weft", words[0], "--ready-file", ready, *words[1:]]
    with Child(command, log) as process:
        eventually(ready.exists, f"{log.stem} is ready", START_S, child=process)
        assert process.exit_code is None
        yield
        process.stop(START_S)


def test_package_is_for_arm64_and_holds_no_code_of_another_processor(dist: Path, tmp_path: Path) -> None:
    (package,) = dist.glob("weft-standalone_*_arm64.deb")
    assert subprocess.check_output(["dpkg-deb", "--field", package, "Architecture"]) == b"arm64\n"
    subprocess.run(["dpkg-deb", "--extract", package, tmp_path], check=True)
    starts = (it.read_bytes()[:20] for it in tmp_path.rglob("*") if not it.is_symlink() and it.is_file())
    assert {it[18] for it in starts if it.startswith(b"\x7fELF")} == {183}  # EM_AARCH64
    assert (tmp_path / "usr/lib/systemd/system/weft-server.service").exists()


def test_archive_carries_a_grpc_call_over_mtls(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    http, orders, upstream = free_port(), free_port(), free_port()
    monkeypatch.setenv("WEFT_HTTP_ADDR", f"127.0.0.1:{http}")
    monkeypatch.delenv("WEFT_PLAIN", raising=False)
    commands = {
        "dev": ["dev", f"--http-port={http}", f"--grpc-port={free_port()}", "--default-intention=allow"],
        "orders": [
            *(
                "run",
                "--service=orders",
                f"--port={orders}",
                f"--sidecar-port={free_port()}",
            ),
            *("--", sys.executable, "-c", ORDERS, str(orders)),
        ],
        "web": ["sidecar", "--service=web", f"--upstream=orders={upstream}", f"--sidecar-port={free_port()}"],
    }
    message = bytes(range(256)) * 1024  # all octets, in more than one frame and window
    with ExitStack() as stack:
        for name, words in commands.items():
            stack.enter_context(running(home, tmp_path / f"{name}.log", *words))
        channel = stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{upstream}"))
        answer, call = channel.unary_unary("/Orders/Echo").with_call(message, timeout=START_S)
    assert answer == message
    # Only a sidecar that has verified the caller's certificate sets this header.
    assert re.search(r"URI=spiffe://\S+/svc/web\b", dict(call.trailing_metadata())["caller"])
    for name in ("orders", "web"):
        assert re.findall(r'"hot_path":"(\w+)', (tmp_path / f"{name}.log").read_text()) == ["compiled"]


@pytest.fixture(scope="module")
def with_tests(home: Path) -> Path:
    """Adds the tests to the archive's libraries. Their tools in plain Python come from this environment."""
    libraries = home / LIBRARIES
    for name in ("tests", "examples", "bench"):
        shutil.copytree(PROJECT / name, libraries / name, ignore=shutil.ignore_patterns("node_modules"))
    shutil.copy(PROJECT / "pyproject.toml", libraries)
    platforms = (f"--platform={it}_aarch64" for it in ("manylinux_2_28", "manylinux2014"))
    tools = (f"{it}=={version(it)}" for it in COMPILED_TEST_TOOLS)
    with outside():
        wheels.pip(
            "install", f"--python-version={standalone.PYTHON}", *platforms, "--target", libraries, *tools
        )
    (libraries / "tools.pth").write_text(sysconfig.get_path("purelib"))
    return libraries


@pytest.mark.parametrize(
    "tests",
    [
        "compiled",
        "h2",
        "http1",
        "policy/test_hash_balancers.py policy/test_retry.py policy/test_split.py",
        "telemetry/test_stats.py",
        "proxy",
    ],
    ids=lambda it: it.partition("/")[0],
)
def test_archive_passes_the_quick_tests_of_the_compiled_modules(
    home: Path, with_tests: Path, tests: str
) -> None:
    code = """
import platform, sys, pytest, sidecar.h2.connection as it
assert platform.machine() == "aarch64" and "-aarch64-" in it.__file__, it.__file__
sys.exit(pytest.main())
"""
    paths = [f"tests/sidecar/{it}" for it in tests.split()]
    command = [home / "bin/python", "-Ic", code, "--tier=quick", "--quiet", "--tb=short", *paths]
    command += ["-k", " and ".join(f"not {it}" for it in NOT_EMULATED)]
    environment = {
        name: it for name, it in os.environ.items() if not name.startswith(("PYTEST_", "WEFT_PLAIN"))
    }
    assert subprocess.run(command, cwd=with_tests, env=environment).returncode == 0
