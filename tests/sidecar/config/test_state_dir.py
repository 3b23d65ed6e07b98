"""What lies on disk is 0600, whole, and this instance's."""

import random
from dataclasses import replace
from pathlib import Path

import pytest

from sidecar.config.state_dir import MAGIC, StateDir, StateWriter, encode_config
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane import resources as make
from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.faults.sick_disk import sick_disk
from weft.identity.credential import Credential
from weft.kernel.clock import SystemClock
from weft.kernel.errors import DataDirProblem
from weft.kernel.files import write_private
from weft.mesh_client.identity import Identity, Svid
from weft.mesh_client.session import Session


@pytest.fixture
async def svid(registry: FakeRegistry) -> Svid:
    session = Session(registry.credential)
    try:
        return await Identity(session.sign, SystemClock(), random.Random(1), Telemetry()).obtain()
    finally:
        await session.close()


@pytest.fixture
def state(tmp_path: Path) -> StateDir:
    return StateDir(tmp_path / "deep" / "state", make.WEB_KEY)


def files(tmp_path: Path) -> list[Path]:
    return sorted((tmp_path / "deep" / "state").iterdir())


def test_empty_directory_loads_no_state(state: StateDir) -> None:
    assert state.load_config() is None
    assert state.load_svid(0.0) is None


async def test_saved_servers_count_only_for_their_credential(state: StateDir, registry: FakeRegistry) -> None:
    """Old servers that run beside a restored cluster would reject a new credential, and end the sidecar."""
    writer = StateWriter(state)
    writer.queue_servers(registry.credential, ["10.0.0.2:8502", "[::1]:8502"])
    await writer.flush()
    assert state.load_servers(registry.credential) == ("10.0.0.2:8502", "[::1]:8502")
    assert state.load_servers(replace(registry.credential, secret="x" * 43)) == ()
    assert registry.secret.encode() not in state.servers.read_bytes()
    for damaged in b"", b"\xff\x00", state.servers.read_bytes()[:70]:
        write_private(state.servers, damaged)
        assert state.load_servers(registry.credential) == ()


def test_config_round_trips(state: StateDir) -> None:
    resources = make.all_resources()
    write_private(state.config, encode_config(resources, 42))
    assert state.load_config() == (resources, 42)


def test_loaded_certificate_is_due_for_renewal(state: StateDir, svid: Svid) -> None:
    write_private(state.svid, svid.chain_pem + svid.key_pem)
    now = SystemClock().wall()
    loaded = state.load_svid(now)
    assert loaded is not None
    assert (loaded.key_pem, loaded.chain_der, loaded.identity) == (
        svid.key_pem,
        svid.chain_der,
        svid.identity,
    )
    assert loaded.renew_at == now
    assert state.load_svid(svid.not_after) is None


@pytest.mark.invariant("secrets")
def test_state_files_require_owner_only_permissions(state: StateDir, svid: Svid, tmp_path: Path) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    write_private(state.svid, svid.chain_pem + svid.key_pem)
    assert [path.name for path in files(tmp_path)] == ["config", "svid.pem"]
    assert {path.stat().st_mode & 0o777 for path in files(tmp_path)} == {0o600}
    assert (tmp_path / "deep" / "state").stat().st_mode & 0o777 == 0o700
    files(tmp_path)[0].chmod(0o644)
    with pytest.raises(DataDirProblem, match="chmod 600"):
        state.load_config()


def test_another_instances_state_is_refused(state: StateDir, tmp_path: Path) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    other = StateDir(tmp_path / "deep" / "state", "dc1/node1/orders-1")
    with pytest.raises(DataDirProblem, match=r"belongs to instance 'dc1/node1/web-1'.*--state-dir"):
        other.load_config()


def test_state_saved_before_node_rename_is_ignored(state: StateDir, tmp_path: Path) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    assert StateDir(tmp_path / "deep" / "state", "dc1/node2/web-1").load_config() is None


def test_state_file_with_unknown_format_version_is_rejected_and_not_modified(
    state: StateDir, tmp_path: Path
) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    path = files(tmp_path)[0]
    path.write_bytes(MAGIC + b"3\nwhatever")
    with pytest.raises(DataDirProblem, match="another version"):
        state.load_config()
    assert path.read_bytes() == MAGIC + b"3\nwhatever"


def test_unrelated_file_is_rejected(state: StateDir, tmp_path: Path) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    files(tmp_path)[0].write_bytes(b"my thesis")
    with pytest.raises(DataDirProblem, match="not a Weft state file"):
        state.load_config()


@pytest.mark.parametrize("damage", [-1, 0, 60])
def test_corrupt_cached_config_is_ignored(state: StateDir, tmp_path: Path, damage: int) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    path = files(tmp_path)[0]
    content = bytearray(path.read_bytes())
    if damage:
        content[damage] ^= 1
    else:
        del content[-20:]
    path.write_bytes(content)
    assert state.load_config() is None


def test_corrupt_certificate_is_ignored(state: StateDir, svid: Svid, tmp_path: Path) -> None:
    write_private(state.svid, svid.chain_pem + svid.key_pem)
    path = files(tmp_path)[0]
    path.write_bytes(path.read_bytes()[:-60])
    assert state.load_svid(0.0) is None


def test_uncreatable_directory_gives_clear_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(DataDirProblem, match="use another --state-dir"):
        StateDir(tmp_path / "file" / "state", make.WEB_KEY)


async def test_writer_saves_latest_state_and_clear_removes_files(
    state: StateDir, svid: Svid, tmp_path: Path
) -> None:
    writer, resources = StateWriter(state), make.all_resources()
    writer.queue_config(resources, 1)
    writer.queue_config(resources, 2)
    writer.queue_svid(svid)
    await writer.flush()
    assert state.load_config() == (resources, 2)
    assert state.load_svid(0).chain_pem == svid.chain_pem
    writer.queue_config(resources, 3)
    await writer.clear()
    await writer.flush()
    assert not files(tmp_path)


@pytest.mark.parametrize(
    ("changed", "is_kept"),
    [(make.intentions(), False), (make.revocations(7), False), (make.endpoints(), True)],
)
async def test_a_full_disk_leaves_no_outdated_rules_for_a_restart(state, changed, is_kept) -> None:
    old = make.all_resources()
    write_private(state.config, encode_config(old, 1))
    state.load_config()
    changed.version = "2"
    writer, new = StateWriter(state), old | {changed.name: changed}
    with sick_disk("full"):
        writer.queue_config(new, 2)
        writer.queue_config(new, 3)  # it replaces the change in the queue
        await writer.flush()
        assert state.config.exists() is is_kept
    await writer.flush()
    assert state.load_config() == (new, 3)


def test_a_supervised_instance_with_a_new_id_starts_without_the_old_state(state, tmp_path) -> None:
    write_private(state.config, encode_config(make.all_resources(), 1))
    folder, key = tmp_path / "deep" / "state", "dc1/node1/web-81"
    Credential(key, "s" * 43, "-----BEGIN CERTIFICATE-----", ("s1:8502",), "a.consul").write(
        folder / "credential"
    )
    assert StateDir(folder, key).load_config() is None
