"""The system calls work on a Python that lacks them, and an old kernel is refused."""

import errno
import os
import re
import select
import socket
import subprocess
import sys

import pytest

from tests.support.processes import Child, free_port
from tests.support.sources import PROJECT
from weft.host import linux
from weft_cli.program import run

# What conda-forge's Python lacks in these modules, without the names for Bluetooth, CAN and RDS.
MISSING = (
    r"os\.(MFD_\w+|P_PIDFD|RWF_\w+|copy_file_range|memfd_create|pidfd_open)|signal\.pidfd_send_signal|"
    r"socket\.(TCP_NOTSENT_LOWAT|IPPROTO_MPTCP|IPV6_DONTFRAG|IPV6_\w*PATHMTU|SO_INCOMING_CPU)|"
    r"fcntl\.F_\w*SEAL\w*|select\.EPOLLEXCLUSIVE|mmap\.MADV_FREE"
)


@pytest.fixture(params=["whole", "lacking"])
def python(request, monkeypatch):
    if request.param == "lacking":
        for name in ("memfd_create", "pidfd_open"):
            monkeypatch.delattr(os, name, raising=False)


@pytest.mark.parametrize("inheritable", [False, True])
def test_memfd_is_readable_through_proc_path(python, inheritable):
    with os.fdopen(linux.memfd_create("key", inheritable=inheritable), "wb", buffering=0) as file:
        file.write(b"secret")
        assert os.get_inheritable(file.fileno()) is inheritable
        with open(f"/proc/self/fd/{file.fileno()}", "rb") as again:  # noqa: PTH123
            assert again.read() == b"secret"


def test_pidfd_signals_process_exit(python):
    with Child(["cat"], stdin=subprocess.PIPE) as child:
        descriptor = linux.pidfd_open(child.pid)
        assert select.select([descriptor], [], [], 0)[0] == []
    assert select.select([descriptor], [], [], 10)[0] == [descriptor]
    assert not os.get_inheritable(descriptor)
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        linux.pidfd_open(child.pid)


def test_tcp_notsent_lowat_matches_kernel_constant():
    assert getattr(socket, "TCP_NOTSENT_LOWAT", 25) == linux.TCP_NOTSENT_LOWAT


def test_only_linux_module_uses_optional_stdlib_names():
    sources = [
        it
        for root in (
            "weft",
            "weft_cli",
            "weft_doctor",
            "weft_instance",
            "weft_migrate",
            "ca",
            "registry",
            "sidecar",
        )
        for it in (PROJECT / root).rglob("*.py")
    ]
    using = [it.name for it in sources if re.search(MISSING, it.read_text())]
    assert using == ["linux.py"], "take the name from weft.host.linux"


@pytest.mark.parametrize("typed", ["run --service a -- true", "sidecar --credential none"])
def test_old_kernel_gives_one_line_error(monkeypatch, capsys, typed):
    def pidfd_open(_pid):
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr(os, "pidfd_open", pidfd_open, raising=False)
    assert run(typed.split()) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith("run Weft on Linux 5.3 or newer")


NEEDS_LINUX = "weft: this command needs Linux, and this is macOS: run it in a Linux container or VM\n"
# The libraries choose their code at import, so they come before the disguise.
AS_MACOS = """
import os, socket, sys, time, aiohttp, grpc, uvloop
sys.platform, sys.modules["caio"] = "darwin", None
for name in "memfd_create pidfd_open fdatasync eventfd O_PATH sched_getaffinity".split():
    vars(os).pop(name, None)
del socket.TCP_KEEPIDLE, socket.TCP_USER_TIMEOUT, socket.TCP_INFO, socket.SO_PEERCRED, time.CLOCK_BOOTTIME
from weft_cli.program import run
for typed in sys.argv[1:]:
    print(run(typed.split()))
"""


@pytest.mark.system
def test_on_macos_each_command_that_needs_linux_says_so_and_writes_nothing(tmp_path):
    typed = [
        "run --service a -- true",
        "sidecar --service a",
        "sidecar --credential none",
        "gateway ingress",
        "server --init --bind 127.0.0.1 --data-dir data",
        "agent --data-dir data --server 127.0.0.1",
        "join --init 127.0.0.1",
        "enable a --port 9001",
        "leave",
    ]
    command = [sys.executable, "-c", AS_MACOS, *typed]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (done.stderr, done.stdout) == (NEEDS_LINUX * len(typed), "1\n" * len(typed))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.system
def test_on_macos_dev_and_its_clients_are_not_refused():
    port = free_port()
    dev = f"dev --http-port {port} --grpc-port {free_port()} --dns-port {free_port()} --node-name mac"
    with Child(
        [sys.executable, "-c", AS_MACOS, dev], graceful=False, stdout=subprocess.PIPE, text=True
    ) as server:
        assert "weft dev is ready" in server.stdout.readline()
        client = [sys.executable, "-c", AS_MACOS, f"catalog nodes --http-addr 127.0.0.1:{port}"]
        assert re.search(r"\bmac\b.*\n0\n$", subprocess.check_output(client, text=True, timeout=120))


def test_on_windows_a_missing_module_of_unix_gives_one_line(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "pwd", None)
    monkeypatch.delitem(sys.modules, "weft_cli.commands.run", raising=False)
    with pytest.raises(ImportError):
        run(["run"])
    monkeypatch.setattr(sys, "platform", "win32")
    assert run(["run"]) == 1
    assert capsys.readouterr().err.endswith("this is Windows: run it in WSL 2, or in a Linux container\n")
