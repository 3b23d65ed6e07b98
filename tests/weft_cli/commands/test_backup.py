"""`weft backup` against a real registry, and `weft backup verify` against what can happen to its files."""

import asyncio
import fcntl
import io
import json
import os
import stat
import time
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from ca import operator_key
from ca.sealing import Keyring
from registry.acl.secrets import SecretBox
from registry.backup.archive import StateWriter, read_archive
from registry.backup.files import BackupFiles, BackupKeys
from registry.backup.verification import WHOLE_STATE
from registry.catalog.acl_rules import Mode
from registry.catalog.command import Stamp
from registry.catalog.cross_table.acl import set_acl
from registry.catalog.tables.acl_tokens import Token
from registry.identity.cluster_secrets import VERSION, ClusterSecrets
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, guarded_registry
from tests.support.faults.short_disk import bytes_below, leave_room
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.catalog.v1.state_pb2 import SnapshotHead
from weft_cli.commands import backup, snapshot
from weft_cli.program import run

Capture = pytest.CaptureFixture[str]


@pytest.fixture
async def registry() -> AsyncIterator[Guarded]:
    async with guarded_registry() as found:
        yield found


@pytest.fixture
async def folder(registry: Guarded, tmp_path: Path) -> Path:
    """It holds a backup."""
    assert await back_up(registry, tmp_path / "backups" / "weft") == 0
    return tmp_path / "backups" / "weft"


async def back_up(it: Guarded, *words: object, token: str = MANAGEMENT) -> int:
    options = ("--http-addr", it.client.registry.http, "--token", token)
    return await asyncio.to_thread(run, ["backup", *map(str, words), *options])


def verify(*words: object) -> int:
    return run(["backup", "verify", *map(str, words)])


def content(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def copies(folder: Path) -> list[Path]:
    return sorted(folder.glob("backup-*.snap"))


def modes(folder: Path) -> dict[str, int]:
    return {path.name: stat.S_IMODE(path.stat().st_mode) for path in (folder, *folder.iterdir())}


async def test_backup_has_owner_only_permissions_passes_verify_and_is_recorded(
    registry: Guarded, folder: Path
) -> None:
    (copy,) = copies(folder)
    assert modes(folder) == {"weft": 0o700, "backup.snap": 0o600, "backup.keys": 0o600, copy.name: 0o600}
    assert verify(folder) == 0
    last = await registry.told("GET", "/v1/operator/backup")
    assert (last["Kind"], bool(last["Time"])) == ("backup", True)


async def test_keys_file_flag_stores_keys_separately(
    registry: Guarded, tmp_path: Path, capsys: Capture
) -> None:
    keys = tmp_path / "vault" / "weft.keys"
    assert await back_up(registry, tmp_path / "b", "--keys-file", keys) == 0
    assert not capsys.readouterr().err, "cron mails nothing"
    assert all(name.endswith(".snap") for name in content(tmp_path / "b"))
    assert verify(tmp_path / "b", "--keys-file", keys) == 0
    assert verify(tmp_path / "b") == 1
    assert "--keys-file" in capsys.readouterr().err


DAMAGE: dict[str, tuple[str, Callable[[bytes], bytes]]] = {
    "a short snapshot": ("backup.snap", lambda it: it[: len(it) // 2]),
    "a changed byte": ("backup.snap", lambda it: it[:300] + bytes([it[300] ^ 1]) + it[301:]),
    "empty keys": ("backup.keys", lambda _: b""),
    "other keys": ("backup.keys", lambda _: BackupKeys(operator_key.ephemeral_keyring()).to_bytes()),
}


@pytest.mark.parametrize("damage", DAMAGE)
async def test_verify_detects_corruption_and_next_backup_repairs_it(
    registry: Guarded, folder: Path, damage: str, capsys: Capture
) -> None:
    name, change = DAMAGE[damage]
    (folder / name).write_bytes(change(content(folder)[name]))
    assert verify(folder) == 1
    assert "the backup is unusable" in capsys.readouterr().err
    assert await back_up(registry, folder) == 0
    assert verify(folder) == 0


async def test_earlier_backup_outlives_a_mistake_and_is_verified_with_its_own_keys(
    registry: Guarded, tmp_path: Path, capsys: Capture
) -> None:
    await registry.told("PUT", "/v1/kv/lost", "needed")
    assert await back_up(registry, tmp_path) == 0
    await registry.told("DELETE", "/v1/kv/lost")
    assert await back_up(registry, tmp_path) == 0
    good, newest = copies(tmp_path)
    assert newest.read_bytes() == content(tmp_path)["backup.snap"]
    kept = BackupFiles(tmp_path, None).replace(b"", BackupKeys(operator_key.ephemeral_keyring()))
    assert verify(good) == 0
    assert f"{good} and {kept}" in capsys.readouterr().out
    await registry.told("PUT", snapshot.PATH, good.read_bytes())
    assert await registry.told("GET", "/v1/kv/lost")


async def test_backup_and_verify_fail_unless_the_keys_decrypt_every_token(
    registry: Guarded, tmp_path: Path, capsys: Capture
) -> None:
    """As in the middle of a rotation, when the CA's key and a token have different keys."""
    assert await back_up(registry, tmp_path) == 0
    before = content(tmp_path)
    lost = operator_key.ephemeral_keyring()
    await registry.client.registry.log.propose(token_sealed_by(lost, registry))
    assert await back_up(registry, tmp_path) == 1
    assert f"decrypts token {ACCESSOR}" in capsys.readouterr().err
    assert content(tmp_path) == before
    _, _, archive = await registry.client.call("GET", snapshot.PATH, X_Consul_Token=MANAGEMENT)
    (tmp_path / "backup.snap").write_bytes(archive)
    assert verify(tmp_path) == 1
    assert f"does not decrypt token {ACCESSOR}" in capsys.readouterr().err
    (tmp_path / "backup.keys").write_bytes(BackupKeys.read(tmp_path / "backup.keys").to_bytes(*lost.keys))
    assert verify(tmp_path) == 0


ACCESSOR = "0c0ffee0-1111-4111-8111-111111111111"


def token_sealed_by(keyring: Keyring, registry: Guarded) -> Command:
    cluster = registry.client.registry.log.view().cluster
    secret = SecretBox(keyring.keys, cluster.id).seal("a secret", ACCESSOR, os.urandom(12))
    return set_acl(
        Stamp(int(time.time() * 1000), os.urandom(16)), rows=[Token(ACCESSOR, secret)], mode=Mode.CREATE
    )


async def test_mismatched_keys_are_downloaded_again(
    registry: Guarded, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    download, others = backup._download, [BackupKeys(operator_key.ephemeral_keyring()).to_bytes()]
    monkeypatch.setattr(
        backup,
        "_download",
        lambda api, path, query: (
            others.pop() if path == backup.KEYS_PATH and others else download(api, path, query)
        ),
    )
    assert await back_up(registry, tmp_path) == 0
    assert not others
    assert verify(tmp_path) == 0


async def test_a_refused_backup_changes_nothing(registry: Guarded, folder: Path, capsys: Capture) -> None:
    before, last = content(folder), await registry.told("GET", "/v1/operator/backup")
    weak = await registry.secret('operator = "write"\nkey_prefix "" { policy = "write" }')
    assert await back_up(registry, folder, token=weak) == 1
    assert (await registry.call("PUT", "/v1/operator/backup", {"Index": 1}, weak))[0] == 403
    async with guarded_registry() as other:
        assert await back_up(other, folder) == 1
        assert "contains the backup of another cluster" in capsys.readouterr().err
    notes = folder.parent / "notes.txt"
    notes.write_text("mine")
    assert await back_up(registry, folder, "--keys-file", notes) == 2
    assert await back_up(registry, folder, "--keys-file", folder / "backup.snap") == 2
    assert notes.read_text() == "mine"
    handle = os.open(folder, os.O_RDONLY)
    fcntl.flock(handle, fcntl.LOCK_EX)
    assert await back_up(registry, folder) == 1
    os.close(handle)
    assert "another `weft backup`" in capsys.readouterr().err
    assert content(folder) == before
    assert await registry.told("GET", "/v1/operator/backup") == last


async def test_temp_files_of_killed_backup_are_removed(registry: Guarded, folder: Path) -> None:
    scratch = (f".{name}.a1b2c3d4" for name in content(folder))
    for name in (*scratch, "mine"):
        (folder / name).touch()
    assert await back_up(registry, folder) == 0
    assert set(content(folder)) == {
        "backup.snap",
        "backup.keys",
        "mine",
        *(copy.name for copy in copies(folder)),
    }


@pytest.mark.parametrize("with_root", [False, True])
def test_keys_match_snapshot_at_every_step_of_overwrite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, with_root: bool
) -> None:
    made = [ClusterSecrets.new("dc1", "10.0.0.1:8300", datetime.now(UTC)) for _ in range(2)]
    keys = {
        name: BackupKeys(it.keyring, it if with_root else None)
        for name, it in zip((b"old", b"new"), made, strict=True)
    }
    files, rename, seen = BackupFiles(tmp_path, None), Path.replace, []
    files.replace(b"old", keys[b"old"])

    def watched(path: Path, target: Path) -> None:
        rename(path, target)
        seen.append(not BackupKeys.read(files.keys).missing_keys(keys[files.snapshot.read_bytes()]))

    monkeypatch.setattr(Path, "replace", watched)
    kept = files.replace(b"new", keys[b"new"])
    assert seen == [True] * 4
    assert BackupKeys.read(files.keys).keyring.keys == made[1].keyring.keys
    assert BackupKeys.read(kept).keyring.keys == made[0].keyring.keys


@pytest.mark.parametrize("words", [("verify",), ("restore", "dir"), ("",)])
def test_wrong_arguments_give_usage_error(words: tuple[str, ...], capsys: Capture) -> None:
    assert run(["backup", *words]) == 2
    assert "weft backup verify DIR" in capsys.readouterr().err


async def test_backup_from_lagging_server_does_not_overwrite_newer_backup(
    registry: Guarded, folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    older = content(folder)
    assert await back_up(registry, folder) == 0
    newer, answers = content(folder), {backup.KEYS_PATH: "backup.keys", snapshot.PATH: "backup.snap"}
    monkeypatch.setattr(backup, "_download", lambda _api, path, _query: older[answers[path]])
    monkeypatch.setattr(snapshot, "is_stale", lambda _api: True)
    assert await back_up(registry, folder) == 1
    assert "may be older" in capsys.readouterr().err
    assert content(folder) == newer


def batch(table: str, **columns: object) -> bytes:
    return msgspec.msgpack.encode(
        {"table": table, "rows": 1, "columns": {name: [[it]] for name, it in columns.items()}}
    )


def rewritten(archive: bytes, change: Callable[[list[bytes]], list[bytes]], **meta: object) -> bytes:
    with read_archive(io.BytesIO(archive)) as old, closing(StateWriter()) as writer:
        writer.write(change(list(old.records())))
        return writer.pack(replace(old.meta, records=writer.records, size=writer.size, **meta)).read()


def adding(record: bytes, **meta: object) -> Callable[[bytes], bytes]:
    return lambda archive: rewritten(archive, lambda records: [*records, record], **meta)


NEW_ENTRY = batch("config_entry", kind="quota", name="a", body=b'{"Kind":"quota","Name":"a"}')
RESHAPED = batch("sign_out", accessor_id=7)
NEWER = {
    "a table": (adding(batch("quota", name="a")), "quota"),
    "a column": (adding(batch("removed_agent", node="a", removed_ms=1, why="b")), "removed_agent.why"),
    "a kind": (adding(NEW_ENTRY), "config_entry quota/a"),
    "a type": (adding(RESHAPED, level=1000), WHOLE_STATE),
    "an archive": (adding(RESHAPED, version=2), WHOLE_STATE),
    "a head": (
        lambda it: rewritten(it, lambda _: [SnapshotHead(version=3).SerializeToString()]),
        WHOLE_STATE,
    ),
}


@pytest.mark.invariant("versions")
@pytest.mark.parametrize("what", NEWER)
async def test_backup_of_newer_server_is_saved_whole_and_verified_in_part(
    registry: Guarded, folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture, what: str
) -> None:
    change, unverified = NEWER[what]
    answers = {snapshot.PATH: change(content(folder)["backup.snap"])}
    download = backup._download
    monkeypatch.setattr(backup, "_download", lambda *asked: answers.get(asked[1]) or download(*asked))
    assert await back_up(registry, folder) == 0
    said = capsys.readouterr()
    assert "Saved and verified in part" in said.out
    assert f"could not verify {unverified};" in said.err
    assert content(folder)["backup.snap"] == answers[snapshot.PATH]
    assert verify(folder, "--format", "json") == 0
    assert json.loads(capsys.readouterr().out)["Unverified"] == [unverified]
    assert (await registry.call("PUT", snapshot.PATH, answers[snapshot.PATH]))[0] == 400


async def test_verify_still_finds_damage_and_wrong_keys_beside_newer_data(
    folder: Path, capsys: Capture
) -> None:
    archive = content(folder)["backup.snap"]
    (folder / "backup.snap").write_bytes(adding(RESHAPED)(archive))
    assert verify(folder) == 1
    (folder / "backup.snap").write_bytes(adding(NEW_ENTRY, level=1000)(archive))
    (folder / "backup.keys").write_bytes(BackupKeys(operator_key.ephemeral_keyring()).to_bytes())
    assert verify(folder) == 1
    assert capsys.readouterr().err.count("the backup is unusable") == 2


@pytest.mark.parametrize("version", [VERSION, VERSION + 1])
def test_keys_of_newer_server_are_saved_whole(tmp_path: Path, version: int) -> None:
    known = json.loads(ClusterSecrets.new("dc1", "10.0.0.1:8300", datetime.now(UTC)).to_json())
    served = json.dumps(known | {"Version": version, "AuditKey": "new"}).encode()
    keys = BackupKeys.parse(served, "the answer")
    BackupFiles(tmp_path, None).replace(b"snapshot", keys)
    assert (content(tmp_path)["backup.keys"], keys.is_newer) == (served, version > VERSION)


async def test_hourly_backups_stop_before_the_room_of_the_log_and_stay_whole(
    registry, folder, monkeypatch, capsys
):
    await registry.told("PUT", "/v1/kv/large", os.urandom(100_000))
    room = 650_000
    limit = bytes_below(folder) + room
    leave_room(monkeypatch, folder, room)
    assert [await back_up(registry, folder) for _ in range(3)] == [0, 0, 0]
    before = content(folder)
    last = await registry.told("GET", "/v1/operator/backup")
    capsys.readouterr()
    assert await back_up(registry, folder) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert f"nothing was written to {folder} (too little disk space" in line
    assert content(folder) == before
    assert bytes_below(folder) + 100_000 < limit, "a server's next snapshot fits too"
    assert await registry.told("GET", "/v1/operator/backup") == last
    assert [verify(copy) for copy in copies(folder)] == [0] * 4


@pytest.mark.parametrize(
    "words",
    [["snapshot", "save"], pytest.param(["debug", "--for", "1s", "--out"], marks=pytest.mark.system)],
    ids=" ".join,
)
async def test_file_without_room_is_refused_and_the_old_one_stays(
    registry, tmp_path, monkeypatch, capsys, words
):
    file = tmp_path / "saved"
    file.write_bytes(b"old")
    leave_room(monkeypatch, tmp_path, 100)
    options = ["--http-addr", registry.client.registry.http, "--token", MANAGEMENT]
    assert await asyncio.to_thread(run, [*words, str(file), *options]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith("256 MiB must stay free for Weft's state); free up space")
    assert content(tmp_path) == {"saved": b"old"}
