"""`weft run` is a small runner beside one proxy, which gets none of the application's descriptors."""

import os
import re

from tests.support.forking import STARTED
from tests.support.processes import Child, children, command_line, read_proc, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

RUNNER_KIB_MAX = 8200  # any library, or asyncio, would exceed it


def test_runner_is_small_and_passes_descriptors_only_to_the_application(tmp_path):
    ready = tmp_path / "ready"
    with running_dev() as dev, (tmp_path / "for-application").open("w") as passed:
        flags = ("--http-addr", dev.http, "--service", "job", sidecar_port_flag(), f"--ready-file={ready}")
        with Child([*STARTED, "run", *flags, "sleep", "600"], pass_fds=[passed.fileno()]) as run:
            eventually(ready.exists, "it is in service")
            application = eventually(
                lambda: next((it for it in children(run.pid) if command_line(it)[0] == "sleep"), None),
                "it runs",
            )
            (proxy,) = (it for it in children(run.pid) if "sidecar" in command_line(it))
            assert not children(proxy) and os.getpgid(proxy) == proxy
            assert "weft run --http-addr" in " ".join(command_line(run.pid))
            assert "libssl" not in read_proc(run.pid, "maps")
            assert (
                int(re.search(r"Anonymous: +(\d+)", read_proc(run.pid, "smaps_rollup"))[1]) < RUNNER_KIB_MAX
            )
            descriptor = f"fd/{passed.fileno()}"
            assert os.path.realpath(f"/proc/{application}/{descriptor}") == passed.name
            assert os.path.realpath(f"/proc/{proxy}/{descriptor}") != passed.name
            assert len(os.listdir(f"/proc/{application}/fd")) == 4  # noqa: PTH208
