"""The commands of docs/getting-started.md work when pasted in one go; only ports are this test's."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.processes import free_port, sidecar_port_flag
from tests.support.sources import PROJECT

PAGE = PROJECT / "docs" / "getting-started.md"
DEADLINE_S = 180
PORTS = ("9080", "9081", "9082")


def test_what_the_page_says_to_type_works(tmp_path: Path) -> None:
    typed = "".join(re.findall(r"^```bash\n(.*?)^```", PAGE.read_text(), re.M | re.S))
    for port in PORTS:
        typed = typed.replace(port, str(free_port()))
    typed = re.sub("weft run", lambda it: f"{it[0]} {sidecar_port_flag()}", typed)
    code, out, err = pasted(typed, checkout(tmp_path))
    assert code == 0, out + err
    assert 'instance: "orders"' in out or 'instance: "orders-1"' in out, out + err
    assert "PERMISSION_DENIED" in out, out + err
    assert out.rstrip().endswith("passing"), out + err


def checkout(folder: Path) -> Path:
    """A directory that looks like the project's own after `make demo`."""
    (folder / "examples").symlink_to(PROJECT / "examples")
    programs = folder / ".venv" / "bin"
    programs.mkdir(parents=True)
    (programs / "activate").write_text(f'PATH="{programs}:$PATH"\n')
    for name, arguments in (("python", ""), ("weft", "-m weft")):
        (programs / name).write_text(f'#!/bin/sh\nexec {sys.executable} {arguments} "$@"\n')
        (programs / name).chmod(0o755)
    return folder


def pasted(typed: str, folder: Path) -> tuple[int, str, str]:
    """What a shell says that reads all of it at once. What was started in the background ends here."""
    http = free_port()
    with (folder / "out").open("w+") as out, (folder / "err").open("w+") as err:
        shell = subprocess.Popen(
            ["bash", "-e"],
            cwd=folder,
            env={
                "PATH": "/usr/bin:/bin",
                "WEFT_HTTP_PORT": str(http),
                "WEFT_GRPC_PORT": "0",
                "WEFT_DNS_PORT": "0",
                "WEFT_HTTP_ADDR": f"127.0.0.1:{http}",
            },
            stdin=subprocess.PIPE,
            stdout=out,
            stderr=err,
            text=True,
            start_new_session=True,
        )
        try:
            shell.communicate(typed, timeout=DEADLINE_S)
        finally:
            os.killpg(shell.pid, signal.SIGTERM)
            shell.wait()
        return shell.returncode, (folder / "out").read_text(), (folder / "err").read_text()
