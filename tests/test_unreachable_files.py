"""A file that an error hides does not count as absent, so nothing new takes its place."""

import errno
import os

import pytest

from ca import operator_key
from ca.provider import FileKey
from registry.identity.machine_access import KEY_FILE, MachineAccess
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.presence import exists
from weft_cli.folders.files import read_folder


@pytest.fixture(params=[errno.EACCES, errno.EIO], ids=errno.errorcode.get)
def hide(request, monkeypatch):
    """Returns a function that makes each `stat` of a file fail."""
    real_stat = os.stat

    def hide_file(hidden):
        def stat(path, **options):
            if str(path) == str(hidden):
                raise OSError(request.param, os.strerror(request.param), str(path))
            return real_stat(path, **options)

        monkeypatch.setattr(os, "stat", stat)

    return hide_file


def test_absent_file_does_not_exist(tmp_path):
    (tmp_path / "file").touch()
    assert [exists(tmp_path / name) for name in ("file", "other", "file/below")] == [True, False, False]


@pytest.mark.parametrize(
    ("name", "load"),
    [
        ("server.key", lambda folder: FileKey(folder / "server.key").key()),
        (KEY_FILE, lambda folder: MachineAccess("n1", folder)),
        (
            operator_key.SYSTEMD_CREDENTIAL,
            lambda folder: operator_key.find_keyring({operator_key.SYSTEMD_VARIABLE: str(folder)}, None),
        ),
    ],
    ids=["server", "machine", "operator"],
)
def test_hidden_key_stops_the_start_and_stays(tmp_path, hide, name, load):
    (tmp_path / name).write_text("the only copy")
    hide(tmp_path / name)
    with pytest.raises(EnvironmentProblem, match=f"cannot reach .*{name}"):
        load(tmp_path)
    assert (tmp_path / name).read_text() == "the only copy"


def test_hidden_yaml_file_counts_as_an_entry_that_a_prune_must_not_delete(tmp_path, hide):
    (tmp_path / "orders.yaml").write_text("Kind: service-defaults\nName: orders\n")
    hide(tmp_path / "orders.yaml")
    assert read_folder(tmp_path).unread == [tmp_path / "orders.yaml"]
