"""The commands of the first steps and of the canary guide work when pasted in one go, on other ports."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import free_port, sidecar_port_flag
from tests.support.sources import PROJECT

DEADLINE_S = 180


def commands_of(page: str, *ports: str) -> str:
    text = (PROJECT / "docs" / page).read_text()
    typed = "".join(re.findall(r"^```(?:ba)?sh\n(.*?)^```", text, re.M | re.S))
    for port in ports:
        typed = re.sub(rf"\b{port}\b", str(free_port()), typed)
    return re.sub("weft run", lambda it: f"{it[0]} {sidecar_port_flag()}", typed)


def test_what_the_page_says_to_type_works(tmp_path: Path) -> None:
    typed = commands_of("getting-started.md", "9080", "9081", "9082")
    code, out, err = pasted(typed, checkout(tmp_path))
    assert code == 0, out + err
    assert 'instance: "orders"' in out or 'instance: "orders-1"' in out, out + err
    assert "PERMISSION_DENIED" in out, out + err
    assert out.rstrip().endswith("passing"), out + err


@pytest.mark.long
def test_the_canary_guide_works_from_the_command_line_alone(tmp_path: Path) -> None:
    typed = commands_of("guides/canaries.md", "9001", "9002", "9100")
    code, out, err = pasted(f". .venv/bin/activate\n{typed}", checkout(tmp_path))
    assert code == 0, out + err
    assert re.search("promoted.*rolled back.*wrong prices", out, re.S), out + err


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
                # The registry of another test gives its sidecars the same ports, on 127.0.0.1.
                "WEFT_ADDRESS": f"127.1.{http >> 8}.{http & 255}",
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
