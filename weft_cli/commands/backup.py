"""`weft backup`: writes a snapshot with the keys that open it, and verifies the two."""

import io
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError
from weft.kernel.escape import printable
from weft.kernel.timestamps import rfc3339

from ..client.api_options import lazy_api_options
from ..client.wording import format_names
from ..views.output import say, show_result, takes_format
from ..views.progress import working
from . import snapshot

if TYPE_CHECKING:
    from registry.backup.files import BackupFiles, BackupKeys
    from registry.backup.verification import LoadedSnapshot

KEYS_PATH = "/v1/operator/keys"
NOTE_PATH = "/v1/operator/backup"
VERIFY = "verify"
ATTEMPTS = 3  # download attempts; the keys may rotate between fetching the snapshot and fetching the keys
EPILOG = """
\b
Write a backup, with the keys apart from the snapshots:
  weft backup /var/backups/weft --keys-file /etc/weft/backup.keys
Verify it, on any machine and without a cluster:
  weft backup verify /var/backups/weft --keys-file /etc/weft/backup.keys
Go back to an earlier one:
  weft snapshot restore /var/backups/weft/backup-000042-20270105T141700Z.snap
"""


@click.command(epilog=EPILOG)
@click.argument("words", nargs=-1, required=True, metavar="[verify] DIR")
@click.option(
    "--keys-file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The backup's key file. Anyone with both files can issue any identity.  [default: DIR/backup.keys]",
)
@lazy_api_options
@takes_format
def command(
    connect: Callable[[], ApiClient], form: str, words: tuple[str, ...], keys_file: Path | None
) -> None:
    """Back up the cluster's state and keys to DIR: backup.snap and backup.keys.

    backup.snap is the newest backup, and each one also gets a dated copy. The last 48 copies stay, and the
    first of each of the last 30 days, within 2 GiB. The command needs a management token, and writes nothing
    unless the keys decrypt every secret and the disk has room to spare.

    `weft backup verify DIR` works offline. It verifies the checksums, loads the whole state, and decrypts
    the CA's key and every token. Name a dated copy in place of DIR to verify that one.

    A newer server's backup is saved whole. Both commands name the parts of it that they cannot verify.
    """
    from registry.backup.files import BackupFiles

    *verb, directory = words
    if verb not in ([], [VERIFY]) or words == (VERIFY,) or not directory:
        raise click.UsageError("expected `weft backup DIR` or `weft backup verify DIR`")
    place = Path(directory)
    is_one_snapshot = bool(verb) and place.is_file()
    files = BackupFiles(place.parent if is_one_snapshot else place, keys_file)
    if files.keys.resolve() in (files.snapshot.resolve(), files.directory.resolve()):
        raise click.UsageError("--keys-file must differ from the snapshot and its directory")
    snapshot_path = place if is_one_snapshot else files.snapshot
    keys_path = files.keys
    if verb:
        saved = _load(snapshot_path)
        keys_path, keys = _find_keys(saved, [files.keys, *(files.earlier_keys() if is_one_snapshot else ())])
    else:
        saved, keys = _write(connect(), files)
    meta = saved.meta
    unverified = [*saved.unverified, *["the servers' secrets"] * keys.is_newer]
    created = rfc3339(meta.created_ms / 1000, zone="+00:00")
    document = {
        "Snapshot": str(snapshot_path),
        "Keys": str(keys_path),
        "Datacenter": meta.datacenter,
        "Index": meta.index,
        "Created": created,
        "Unverified": unverified,
    }
    done = "Verified" if verb else "Saved and verified"
    if unverified:
        done += " in part"
        say(
            f"warning: a newer Weft ({printable(meta.weft)}) wrote this backup. Its checksums match, but "
            f"this one could not verify {printable(format_names(unverified))}; upgrade this command line",
            err=True,
        )
    message = f"{done}: {snapshot_path} and {keys_path}: {meta.datacenter}, index {meta.index}, {created}"
    show_result(form, document, message)


@working("Verifying the backup")
def _load(path: Path) -> LoadedSnapshot:
    """Raises EnvironmentProblem."""
    from registry.backup.verification import load

    try:
        with path.open("rb") as file:
            return load(file)
    except (OSError, WeftError) as error:
        reason = f"cannot be read ({error.strerror})" if isinstance(error, OSError) else error
        raise EnvironmentProblem(f"the backup is unusable: {path}: {reason}") from error


def _find_keys(saved: LoadedSnapshot, paths: list[Path]) -> tuple[Path, BackupKeys]:
    """Returns the first keys file that decrypts the snapshot. Raises the first's EnvironmentProblem."""
    problems = []
    for path in paths:
        try:
            return path, _read_keys(saved, path)
        except EnvironmentProblem as problem:
            problems.append(problem)
    raise problems[0]


def _read_keys(saved: LoadedSnapshot, path: Path) -> BackupKeys:
    """Raises EnvironmentProblem unless the keys in this file decrypt the snapshot."""
    from registry.backup.files import BackupKeys
    from registry.backup.verification import undecryptable_secrets

    try:
        keys = BackupKeys.read(path)
        keys.check(saved)
    except WeftError as error:
        raise EnvironmentProblem(
            f"the backup is unusable with {path}: {error}; pass its keys with --keys-file"
        ) from error
    if undecrypted := undecryptable_secrets(saved, keys.keyring):
        names = format_names(undecrypted)
        raise EnvironmentProblem(
            f"{path} does not decrypt {names}; pass the backup's keys with --keys-file, or "
            "delete these in the cluster and back up again"
        )
    return keys


@working("Writing and verifying the backup")
def _write(api: ApiClient, files: BackupFiles) -> tuple[LoadedSnapshot, BackupKeys]:
    from registry.backup.files import KEYS_FILE

    with files.locked():
        archive, saved, keys, is_stale = _fetch(api)
        _check_safe_to_replace(files, saved, is_stale=is_stale)
        old_keys = files.add(archive, saved.meta, keys)
    if old_keys:
        say(f"the keys have changed; {old_keys} decrypts older snapshots", err=True)
    if (beside := files.directory / KEYS_FILE).exists() and not beside.samefile(files.keys):
        say(f"warning: the keys of an earlier backup are still in {beside}; move them away", err=True)
    if is_stale:
        say(snapshot.STALE_WARNING, err=True)
        return saved, keys
    try:
        api.call("PUT", NOTE_PATH, None, {"ClusterID": saved.meta.cluster_id, "Index": saved.meta.index})
    except (ApiError, Unavailable) as error:
        say(f"warning: the backup is saved, but the cluster failed to record its time: {error}", err=True)
    return saved, keys


def _fetch(api: ApiClient) -> tuple[bytes, LoadedSnapshot, BackupKeys, bool]:
    """Returns the snapshot's bytes, its loaded state, the keys that open it, and whether it is stale."""
    from ca.errors import KeyUnusable
    from registry.backup.files import BackupKeys
    from registry.backup.verification import load, undecryptable_secrets

    query: dict[str, str] = {}
    for _ in range(ATTEMPTS):
        archive = _download(api, snapshot.PATH, query)
        is_stale = snapshot.is_stale(api)
        keys = BackupKeys.parse(_download(api, KEYS_PATH, query), f"the answer of {api.registry}")
        saved = load(io.BytesIO(archive))
        try:
            keys.check(saved)
        except KeyUnusable as error:
            reason = f"{error}; retry, or run: weft doctor"
            continue
        undecrypted = undecryptable_secrets(saved, keys.keyring)
        if not undecrypted:
            return archive, saved, keys, is_stale
        reason = (
            f"no key of the cluster decrypts {format_names(undecrypted)}; give the servers the lost key, or "
            "delete these, and back up again"
        )
    raise EnvironmentProblem(f"nothing was written: {reason}")


def _download(api: ApiClient, path: str, query: dict[str, str]) -> bytes:
    """Returns the body of a GET. If the cluster has no leader, adds `stale` to `query` and retries, because a
    broken cluster needs backups most."""
    try:
        return b"".join(api.download(path, query))
    except ApiError as refusal:
        if refusal.status != 500 or query:
            raise
    query["stale"] = ""
    return _download(api, path, query)


def _check_safe_to_replace(files: BackupFiles, saved: LoadedSnapshot, *, is_stale: bool) -> None:
    """Raises EnvironmentProblem if the new snapshot must not replace the existing backup, because it comes
    from another (perhaps empty) cluster or from a server that fell behind."""
    old = files.previous_meta()
    new = saved.meta
    if old and old.cluster_id != new.cluster_id:
        raise EnvironmentProblem(
            f"nothing was written: {files.directory} contains the backup of another cluster "
            f"({old.trust_domain}); restore that backup first, or use another directory"
        )
    if old and is_stale and new.index < old.index:
        raise EnvironmentProblem(
            f"nothing was written: the server has no leader, and its state (index {new.index}) may be older "
            f"than the backup in {files.directory} (index {old.index}); ask another server, or use another "
            "directory"
        )
