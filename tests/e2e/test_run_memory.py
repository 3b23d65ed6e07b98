"""The first sidecar of `weft run` is a fork of its supervisor, and shares only memory with it."""

import os
import re
import signal
import socket
from pathlib import Path

from tests.support.forking import STARTED
from tests.support.processes import Child, children, command_line, has_ended, read_proc, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

SHARED_KIB_MIN = 3000  # about 6000, and 0 for a new program


def sidecar_of(supervisor):
    return next((it for it in children(supervisor.pid) if "sidecar" in command_line(it)), None)


def shared_kib(pid):
    """The pages that Linux has not copied yet, counted where it maps no file."""
    sizes = dict(re.findall(r"(\w+): +(\d+) kB", read_proc(pid, "smaps_rollup")))
    return 2 * (int(sizes["Anonymous"]) - int(sizes["Pss_Anon"]))


def test_first_sidecar_shares_memory_but_no_descriptor_and_the_next_is_a_new_program(tmp_path):
    ready = tmp_path / "ready"
    with running_dev() as dev, (tmp_path / "for-application").open("w") as passed:
        flags = ("--http-addr", dev.http, "--service", "job", sidecar_port_flag(), f"--ready-file={ready}")
        with Child([*STARTED, "run", *flags, "sleep", "600"], pass_fds=[passed.fileno()]) as run:
            eventually(ready.exists, "it is in service")
            first = sidecar_of(run)
            (application,) = (it for it in children(run.pid) if command_line(it)[0] == "sleep")
            assert shared_kib(first) > SHARED_KIB_MIN
            assert [it for it in command_line(first) if it][-2:] == [*STARTED, "sidecar"]
            assert os.getpgid(first) == first
            descriptor = f"fd/{passed.fileno()}"
            assert os.path.realpath(f"/proc/{application}/{descriptor}") == passed.name
            assert os.path.realpath(f"/proc/{first}/{descriptor}") != passed.name

            os.kill(first, signal.SIGKILL)
            eventually(lambda: sidecar_of(run) not in (None, first), "there is another sidecar")
            assert "--credential" in command_line(sidecar_of(run))
            assert application in children(run.pid)


def test_fork_loads_the_sidecar_at_once_and_ends_with_a_supervisor_that_never_registers():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        with Child([*STARTED, "run", "--http-addr", address, "--service", "job", "true"]) as run:
            eventually(lambda: sidecar_of(run), "the supervisor has forked")
            maps = Path(f"/proc/{(fork := sidecar_of(run))}/maps")
            eventually(lambda: "cygrpc" in maps.read_text(), "the fork has loaded gRPC")
            assert "cygrpc" not in read_proc(run.pid, "maps")
            run.kill()
    eventually(lambda: has_ended(fork), "the fork has ended")
