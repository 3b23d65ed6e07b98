"""Which versions the package's scripts keep. They run on a folder that stands for the root."""

import os
import re
import shutil
import subprocess

import pytest

from release.deb import TEMPLATES
from tests.support.processes import Child


def run_script(root, name, action, version=""):
    text = (TEMPLATES / name).read_text().replace("@VERSION@", version)
    text = re.sub(r"/(opt|usr|etc|var|run)/", rf"{root}/\1/", text)
    return subprocess.check_output(["sh", "-s", action], input=text, text=True)


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def install(root, *versions):
    for version in versions:
        shutil.rmtree(root / "usr", ignore_errors=True)  # as dpkg does
        write(root / "usr/lib/weft/bin/weft", version)
        said = run_script(root, "postinst", "configure", version)
        assert (root / "opt/weft/bin/weft").read_text() == version
    return said


def kept(root):
    return sorted(it.read_text() for it in root.glob("opt/weft/versions/*/bin/weft"))


def test_previous_and_running_versions_are_kept(tmp_path):
    install(tmp_path, "1")
    with Child([f"{tmp_path}/opt/weft/versions/1/bin/python"], executable="sh", stdin=subprocess.PIPE):
        install(tmp_path, "2", "3", "4", "4")
    assert kept(tmp_path) == ["1", "3", "4"]
    install(tmp_path, "5")
    assert kept(tmp_path) == ["4", "5"]


def test_printed_rollback_command_works_and_next_upgrade_keeps_restored_version(tmp_path):
    subprocess.run(install(tmp_path, "1", "2").partition("run: ")[2].split(), check=True)
    install(tmp_path, "3")
    assert kept(tmp_path) == ["1", "3"]


SYSTEMCTL = """#!/bin/sh
[ "$1" != list-units ] || printf '%s loaded\\n' weft-service@old.service weft-service@web.service
[ "$1" != reload ] || [ "$2" = weft-service@web.service ]
"""


@pytest.mark.parametrize("is_refused", [False, True])
def test_upgrade_reloads_proxies_and_survives_one_that_fails(tmp_path, monkeypatch, is_refused):
    write(tmp_path / "bin/systemctl", SYSTEMCTL)
    (tmp_path / "bin/systemctl").chmod(0o755)
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("WEFT_NO_RELOAD", "1" if is_refused else "")
    assert install(tmp_path, "1", "1") == ""
    said = re.findall(r"^weft-service@(\w+).service (\w+)", install(tmp_path, "2"), re.M)
    assert said == ([] if is_refused else [("old", "keeps"), ("web", "runs")])


def test_only_purge_deletes_manual_install_and_state(tmp_path):
    for name in (
        "opt/weft/bin/weft",
        "opt/weft/pyvenv.cfg",
        "opt/weft/notes",
        "var/lib/private/weft-server/log",
    ):
        write(tmp_path / name, "by hand")
    install(tmp_path, "1", "2", "3")
    run_script(tmp_path, "postrm", "upgrade")
    assert kept(tmp_path) == ["2", "3", "by hand"]
    run_script(tmp_path, "postrm", "remove")
    assert kept(tmp_path) == ["by hand"] and (tmp_path / "var/lib/private/weft-server/log").exists()
    run_script(tmp_path, "postrm", "purge")
    assert [it.name for it in (*tmp_path.glob("opt/weft/*"), *tmp_path.glob("var/lib/private/*"))] == [
        "notes"
    ]
