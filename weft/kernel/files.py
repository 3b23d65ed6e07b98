"""Reads files up to a size limit, and writes secret files atomically with mode 0600."""

import errno
import os
import re
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO

from . import pem
from .codes import Code
from .errors import ConfigError, EnvironmentProblem
from .limits import PRIVATE_FILE_BYTES_MAX
from .text import decode, parse_token_text

# From linux/posix_acl_xattr.h and linux/posix_acl.h.
_ACL_HEADER_BYTES = 4
_ACL_ENTRY = struct.Struct("<HHI")
_ACL_USER = 0x02  # a named user
_ACL_GROUPS = (0x04, 0x08)  # the file's group, and a named one

_SECRET_AS_PATH = re.compile(
    r"""(?<!\S)(
        [0-9a-fA-F-]{32,}\s*$  # an ACL token
        | eyJ[\w.-]{16}  # a JWT or a peering token
        | weft-(server-)?join\S{32}
        | [\w+/]{40,}=+\s*$  # a key in base64
        | -----BEGIN | \{\s*"  # PEM, or a credential in JSON
    )""",
    re.VERBOSE,
)


def read_bounded(source: Path | BinaryIO, label: str, bytes_max: int = PRIVATE_FILE_BYTES_MAX) -> bytes:
    """Reads a path or an open file. Raises ConfigError if the file is missing, unreadable or too large.

    `label` names the file in messages, such as "--tls-ca /etc/weft/ca.pem".
    """
    with (
        _translate_read_errors(label),
        source.open("rb") if isinstance(source, Path) else nullcontext(source) as file,
    ):
        is_large = isinstance(source, Path) and os.fstat(file.fileno()).st_size > bytes_max
        data = b"" if is_large else file.read(bytes_max + 1)
    if is_large or len(data) > bytes_max:
        raise ConfigError(f"{label}: over {bytes_max} bytes; check that the path names the right file")
    return data


def read_private(
    path: Path,
    what: str,
    bytes_max: int = PRIVATE_FILE_BYTES_MAX,
    forbidden_mode: int = 0o077,
    *,
    may_be_pipe: bool = False,
) -> bytes:
    """Like `read_bounded`, but requires a regular file without the permission bits of `forbidden_mode`.

    `what` names the content in messages, such as "credential".
    """
    label = f"{what} file {path}"
    with _translate_read_errors(label), path.open("rb") as file:
        mode = os.fstat(file.fileno()).st_mode  # check the open file, since someone may replace the path
        if not (stat.S_ISREG(mode) or (may_be_pipe and stat.S_ISFIFO(mode))):
            raise ConfigError(f"{label}: is not a regular file; check the path")
        if mode & forbidden_mode and _effective_mode(file.fileno(), mode) & forbidden_mode:
            raise ConfigError(
                f"{label}: others may read it (mode {stat.S_IMODE(mode):04o}); run: chmod 600 {path}"
            ).with_code(Code.FILE_EXPOSED, path=str(path))
        return read_bounded(file, label, bytes_max)


def _effective_mode(descriptor: int, mode: int) -> int:
    """Returns `mode` with only those group bits that apply to someone other than this user and root.

    With a POSIX ACL, the group bits are only a mask over its entries (acl(5)). systemd grants a credential to
    the unit's user by such an entry, so the file shows mode 0440 although no group may read it.
    """
    try:
        acl = os.getxattr(descriptor, "system.posix_acl_access")
    except OSError:  # the file has no ACL
        return mode
    granted = 0
    for tag, rights, holder in _ACL_ENTRY.iter_unpack(acl[_ACL_HEADER_BYTES:]):
        if tag in _ACL_GROUPS or (tag == _ACL_USER and holder not in (0, os.geteuid())):
            granted |= rights
    return mode & (~stat.S_IRWXG | granted << 3)


def read_text(source: Path | BinaryIO, label: str, bytes_max: int = PRIVATE_FILE_BYTES_MAX) -> str:
    return decode(read_bounded(source, label, bytes_max), label)


def read_secret(
    path: Path,
    what: str,
    bytes_max: int = PRIVATE_FILE_BYTES_MAX,
    forbidden_mode: int = 0o077,
    *,
    may_be_pipe: bool = False,
) -> str:
    content = read_private(path, what, bytes_max, forbidden_mode, may_be_pipe=may_be_pipe)
    return decode(content, f"{what} file {path}", is_secret=True)


def read_token(path: Path, *, may_be_empty: bool = False) -> str:
    """Reads one token from a file or pipe that only its owner may read. Raises ConfigError."""
    label = f"token file {path}"
    token = parse_token_text(read_secret(path, "token", may_be_pipe=True), label)
    if not token and not may_be_empty:
        raise ConfigError(f"{label}: is empty; write the token into it, or omit the option")
    return token


def read_certificates(path: Path, option: str) -> bytes:
    """Reads a certificate file and returns normalised PEM. Raises ConfigError."""
    label = f"{option} {path}"
    return pem.certificates(read_bounded(path, label), label)


def read_key(path: Path, option: str) -> bytes:
    """A private key as plain PEM. Raises ConfigError."""
    return pem.private_key(read_private(path, option), f"{option} {path}")


@contextmanager
def _translate_read_errors(label: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if secret := _SECRET_AS_PATH.search(label):
            raise ConfigError(
                f"{label[: secret.start()]}<hidden>: cannot be read ({error.strerror}); "
                "specify the file's path, not its content"
            ) from None
        raise ConfigError(f"{label}: cannot be read ({error.strerror}); check the path") from error


def write_private(path: Path, data: bytes) -> None:
    """Replaces `path` atomically, with mode 0600. Raises EnvironmentProblem."""
    with atomic_write(path) as file:
        file.write(data)


@contextmanager
def atomic_write(path: Path, *, syncs_directory: bool = True) -> Iterator[BinaryIO]:
    """Yields a new file of mode 0600, which replaces `path` if the block succeeds.

    After a crash, `path` holds the whole old or the whole new content. Raises EnvironmentProblem.
    """
    try:
        import tempfile  # imported late, because most commands write no file, and it slows their start

        handle, scratch = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)  # 0600 from the start
        try:
            with os.fdopen(handle, "w+b") as file:
                yield file
                file.flush()
                os.fsync(file.fileno())
            Path(scratch).replace(path)
        except BaseException:
            Path(scratch).unlink(missing_ok=True)
            raise
        if syncs_directory:
            sync_directory(path.parent)
    except OSError as error:
        remedy = f"check that {path.parent} exists and is writable"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            remedy = "free up space"
        raise EnvironmentProblem(f"cannot write {path} ({error.strerror}); {remedy}") from error


def sync_directory(directory: Path) -> None:
    """Makes creations, renames and removals survive a power failure. Raises OSError."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
