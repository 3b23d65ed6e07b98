"""A systemd that cannot give a unit its secrets is refused before anything is written."""

import os

import pytest

from weft_cli.program import run
from weft_cli.units import program, systemd


@pytest.fixture
def boot(tmp_path, monkeypatch):
    """Makes this a machine with a systemd of the given version, and without files of Weft."""

    def boot(version):
        (tmp_path / "systemctl").write_text(f'#!/bin/sh\n[ "$1" != --version ] || echo "systemd {version}"\n')
        (tmp_path / "systemctl").chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(program, "access_problem", lambda _: "")
    monkeypatch.setattr(systemd, "BOOTED", tmp_path)
    for name in ("UNITS", "PACKAGED", "SETTINGS"):
        monkeypatch.setattr(systemd, name, tmp_path / name)
    return boot


@pytest.mark.parametrize("typed", ["join --init 127.0.0.1", "enable orders --port 9001"])
def test_old_systemd_is_refused_in_one_line(boot, capsys, typed):
    boot("245 (245.4-4ubuntu3.24)")
    assert run(typed.split()) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(
        "weft: Weft's units need systemd 247 or newer, and this is 245: upgrade it, or run"
    )
    assert not systemd.UNITS.exists()


@pytest.mark.parametrize("version", ["247 (247.3-7+deb11u5)", "257~rc1", "unknown"])
def test_new_or_unknown_systemd_gets_the_unit(boot, version):
    boot(version)
    systemd.install(systemd.SIDECAR)
    assert (systemd.UNITS / systemd.SIDECAR).exists()


def test_old_systemd_may_run_an_adapted_unit_and_remove_services(boot):
    boot("239 (239-82.el8)")
    systemd.write(systemd.UNITS / systemd.SIDECAR, "[Service]\nExecStart=/opt/weft/bin/weft sidecar\n")
    systemd.install(systemd.SIDECAR)
    assert run(["disable", "no-such-service"]) == 0
