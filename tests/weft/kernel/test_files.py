"""Files: bounds; of secret ones modes, and whole replacement."""

import io
import os
import struct
from pathlib import Path

import pytest

from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft.kernel.files import read_bounded, read_private, write_private
from weft.kernel.limits import PRIVATE_FILE_BYTES_MAX


@pytest.mark.invariant("secrets")
def test_a_private_file_is_created_and_replaced_with_mode_0600(tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.write_bytes(b"old")
    path.chmod(0o644)
    write_private(path, b"new")
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new", 0o600)
    assert read_private(path, "key") == b"new"


def test_failed_write_keeps_old_content_and_leaves_no_temp_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "key"
    write_private(path, b"old")

    def broken(_: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", broken)
    with pytest.raises(EnvironmentProblem, match="No space left"):
        write_private(path, b"new")
    assert path.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.invariant("secrets")
@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660, 0o620])
def test_secret_file_accessible_to_other_users_is_rejected(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key"
    write_private(path, b"secret")
    path.chmod(mode)
    with pytest.raises(ConfigError, match=f"mode {mode:04o}"):
        read_private(path, "key")


def test_a_directory_and_a_huge_file_are_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError):
        read_private(tmp_path, "key")
    path = tmp_path / "huge"
    write_private(path, b"x" * (PRIVATE_FILE_BYTES_MAX + 1))
    with pytest.raises(ConfigError, match="the right file"):
        read_private(path, "key")


def test_read_bounded_rejects_oversized_or_missing_file(tmp_path: Path) -> None:
    path = tmp_path / "ca.pem"
    path.write_bytes(b"x" * 10)
    assert read_bounded(path, "--tls-ca", 10) == b"x" * 10
    with pytest.raises(ConfigError, match="--tls-ca: over 9 bytes"):
        read_bounded(path, "--tls-ca", 9)
    with pytest.raises(ConfigError, match="--tls-ca: cannot be read"):
        read_bounded(tmp_path / "none", "--tls-ca")


def test_read_bounded_leaves_file_object_open() -> None:
    file = io.BytesIO(b"x" * 10)
    with pytest.raises(ConfigError, match="over 4 bytes"):
        read_bounded(file, "-", 4)
    assert file.read() == b"x" * 5


@pytest.mark.parametrize(
    "content",
    [
        "01234567-89ab-4def-8123-456789abcdef\r",
        "eyJhbGciOiJFUzI1NiJ9.e30." + "x" * 300,
        "weft-join." + "x" * 60,
        "weft-server-join." + "x" * 60,
        "/x+" * 14 + "x=",
        "-----BEGIN PRIVATE KEY-----\nxxxx",
        '{\n "Secret": "xxxx"}',
    ],
)
def test_secret_passed_as_path_is_hidden_in_error(content: str) -> None:
    with pytest.raises(
        ConfigError, match=r"^token file <hidden>: cannot be read \([\w ]+\); specify the file's"
    ):
        read_private(Path(content), "token")


@pytest.mark.parametrize("path", ["weft-join.token", "tokens/01234567-89ab-4def-8123-456789abcdef"])
def test_real_path_resembling_secret_is_not_redacted_in_error(path: str) -> None:
    with pytest.raises(ConfigError, match=path):
        read_private(Path(path), "token")


OWNER, USER, OWN_GROUP, GROUP, MASK, OTHERS = 1, 2, 4, 8, 16, 32
UNIT_USER = 61_500


@pytest.mark.parametrize(
    ("entries", "is_private"),
    [
        pytest.param({}, True, id="as systemd grants it"),
        pytest.param({(USER, 0): 4}, True, id="root too"),
        pytest.param({(USER, 7): 2}, True, id="the mask cancels a right"),
        pytest.param({(USER, 7): 4}, False, id="another user"),
        pytest.param({(GROUP, UNIT_USER): 4}, False, id="a named group"),
        pytest.param({(OWN_GROUP, -1): 4}, False, id="the file's group"),
        pytest.param({(OTHERS, -1): 4}, False, id="everyone"),
    ],
)
def test_permission_check_honors_posix_acl(tmp_path, monkeypatch, entries, is_private):
    monkeypatch.setattr(os, "geteuid", lambda: UNIT_USER)
    write_private(path := tmp_path / "token", b"secret")
    acl = {(OWNER, -1): 4, (USER, UNIT_USER): 4, (OWN_GROUP, -1): 0, (MASK, -1): 4, (OTHERS, -1): 0} | entries
    packed = b"".join(struct.pack("<HHi", tag, rights, who) for (tag, who), rights in sorted(acl.items()))
    try:
        os.setxattr(path, "system.posix_acl_access", struct.pack("<I", 2) + packed)
    except OSError as error:
        pytest.skip(f"cannot set an ACL here: {error}")
    assert path.stat().st_mode & 0o040
    if is_private:
        assert read_private(path, "token") == b"secret"
    else:
        with pytest.raises(ConfigError, match="others may read it"):
            read_private(path, "token")
