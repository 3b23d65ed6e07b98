"""A snapshot in another cluster: what follows it at once, and what is refused before anything changes."""

import asyncio
import json
import os
import shlex
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ca import operator_key
from registry.backup.dated import dated_copies
from registry.backup.restore import Restorer
from registry.backup.restore_checks import (
    MADE_BY_SERVER,
    decode_secret_tables,
    undecryptable_tokens,
)
from registry.backup.revived import find_dropped_secrets, find_lost_secrets
from registry.catalog import snapshot
from registry.catalog.cross_table.cluster_secrets import set_secrets
from registry.catalog.state import State
from registry.catalog.tables.acl_tokens import TOKENS, bootstrap_acl
from registry.catalog.tables.cluster_secrets import SECRETS
from registry.catalog.tables.revocations import REVOCATIONS
from registry.catalog.tables.roots import active_root
from registry.catalog.tables.services import SERVICES
from registry.cluster.servers import find_server
from registry.identity.server_proof import ServerProof
from registry.local_services.definitions import DefinitionPaths
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl import acl_bootstrap
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, bootstrap, guarded_registry
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.control_plane.registry import Client, running_registry
from tests.support.faults.short_disk import leave_room
from tests.support.refusals import id_in
from tests.support.waiting import until
from weft.protocol.server_tokens import MADE_BY_INIT
from weft_cli.commands.snapshot import LOST_SHOWN
from weft_cli.program import run

SNAPSHOT = "/v1/snapshot"
REGISTER = "/v1/agent/service/register"


@pytest.fixture
def key_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """What every registry of the test is given as the operator's key."""
    path = tmp_path / "ca.key"
    operator_key.generate_file(path)
    monkeypatch.setenv(operator_key.FILE_VARIABLE, str(path))
    return path


def another_key(file: Path) -> None:
    file.unlink()
    operator_key.generate_file(file)


@pytest.fixture
async def saved(key_file: Path) -> tuple[bytes, str, str]:
    """The archive of a cluster that is no more, a token of it, and its trust domain."""
    async with guarded_registry() as old:
        token = await old.secret('service_prefix "" { policy = "read" }')
        await old.told("PUT", REGISTER, {"Name": "web", "Port": 1})
        return await archive_of(old.client), token, old.client.registry.trust_domain


@pytest.fixture
async def new(saved: object) -> AsyncIterator[Guarded]:
    """Another cluster, which knows its own tokens by now."""
    async with guarded_registry() as found:
        assert (await found.call("GET", "/v1/catalog/services", token="of-nobody"))[0] == 403
        yield found


async def archive_of(client: Client) -> bytes:
    status, _, found = await client.call("GET", SNAPSHOT, X_Consul_Token=MANAGEMENT)
    assert status == 200
    return found


async def restore(it: Guarded, archive: bytes, query: str = "") -> tuple[int, str]:
    return await it.call("PUT", SNAPSHOT + query, archive)


async def test_restored_acl_tokens_work_immediately(new: Guarded, saved: tuple[bytes, str, str]) -> None:
    archive, token, domain = saved
    assert await restore(new, archive) == (200, "")
    assert new.client.registry.trust_domain == domain
    assert find_server(new.client.registry.log.view(), new.client.registry.log.server_id), (
        "others find this server"
    )
    assert (await new.told("GET", "/v1/acl/token/self", token=token))["SecretID"] == token
    assert "web" in await new.told("GET", "/v1/catalog/services", token=token)
    made = (await new.told("PUT", "/v1/acl/token", {"Description": "made later"}))["SecretID"]
    assert (await new.told("GET", "/v1/acl/token/self", token=made))["SecretID"] == made
    leaf = await new.told("GET", "/v1/agent/connect/ca/leaf/web")
    assert leaf["ServiceURI"].startswith(f"spiffe://{domain}/")


async def test_server_to_server_auth_switches_to_restored_cluster(
    new: Guarded, saved: tuple[bytes, str, str], key_file: Path
) -> None:
    view = new.client.registry.log.view
    running = ServerProof(operator_key.read_file(key_file), view)
    before = running.metadata()
    await restore(new, saved[0])
    assert running.metadata() != before
    assert running.metadata() == ServerProof(operator_key.read_file(key_file), view).metadata()
    assert not running.verify(before[1])


async def test_snapshot_encrypted_with_other_operator_key_is_rejected(
    saved: tuple[bytes, str, str], key_file: Path
) -> None:
    (needed,) = operator_key.read_file(key_file).keys
    another_key(key_file)
    (given,) = operator_key.read_file(key_file).keys
    async with guarded_registry() as new:
        before = new.client.registry.log.view().index
        status, text = await restore(new, saved[0], "?replace-cluster")
        assert status == 400
        assert f"operator key {needed.fingerprint}, and this server has {given.fingerprint}" in text
        assert "--ca-key-file" in text
        assert new.client.registry.log.view().index == before


WRITTEN: dict[str, tuple[str, Any]] = {
    "a service": (REGISTER, {"Name": "orders"}),
    "a node": ("/v1/catalog/register", {"Node": "elsewhere", "Address": "10.0.0.9"}),
    "a key": ("/v1/kv/a", "b"),
    "an entry": ("/v1/config", {"Kind": "service-defaults", "Name": "orders", "Protocol": "http"}),
    "a token": ("/v1/acl/token", {"Description": "of somebody"}),
    "a policy": ("/v1/acl/policy", {"Name": "readers", "Rules": ""}),
    "a join token": ("/v1/join-token", {"Node": "vm1"}),
}


@pytest.mark.parametrize("written", WRITTEN)
async def test_restoring_foreign_snapshot_over_data_requires_replace_cluster_flag(
    new: Guarded, saved: tuple[bytes, str, str], written: str
) -> None:
    archive, _, theirs = saved
    await new.told("PUT", *WRITTEN[written])
    ours, before = new.client.registry.trust_domain, new.client.registry.log.view().index
    for no in ("", "?replace-cluster=false"):
        status, text = await restore(new, archive, no)
        assert status == 400
        assert f"{ours} would become {theirs}" in text
        assert "--replace-cluster" in text
    assert new.client.registry.log.view().index == before
    assert await restore(new, archive, "?replace-cluster") == (200, "")
    assert new.client.registry.trust_domain == theirs


async def test_snapshot_of_same_cluster_needs_no_confirmation(new: Guarded) -> None:
    await new.told("PUT", REGISTER, {"Name": "kept"})
    archive = await archive_of(new.client)
    await new.told("PUT", REGISTER, {"Name": "lost"})
    assert await restore(new, archive) == (200, "")
    assert "lost" not in json.dumps(await new.told("GET", "/v1/catalog/services"))


async def test_cli_suggests_replace_cluster_flag(
    new: Guarded, saved: tuple[bytes, str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    await new.told("PUT", REGISTER, {"Name": "orders"})
    file = tmp_path / "backup.snap"
    await asyncio.to_thread(file.write_bytes, saved[0])
    command = [
        "snapshot",
        "restore",
        str(file),
        "--http-addr",
        new.client.registry.http,
        "--token",
        MANAGEMENT,
    ]
    assert await asyncio.to_thread(run, command) == 1
    assert "restore with --replace-cluster" in capsys.readouterr().err
    assert await asyncio.to_thread(run, [*command, "--replace-cluster"]) == 0
    assert new.client.registry.trust_domain == saved[2]


async def test_definition_file_services_are_reregistered_after_restore(
    key_file: Path, tmp_path: Path
) -> None:
    async with running_registry() as client:
        archive = await archive_of(client)
    file = tmp_path / "service.json"
    await asyncio.to_thread(file.write_text, '{"service": {"name": "of-a-file"}}')
    async with running_registry(definitions=DefinitionPaths((file,))) as client:
        view = client.registry.log.view
        assert view()[SERVICES].get(("n1", "of-a-file"))
        await client.put(f"{SNAPSHOT}?replace-cluster", archive)
        await until(lambda: ("n1", "of-a-file") in view()[SERVICES], "it is registered again")


def test_undecryptable_tokens_are_counted() -> None:
    """Those that were made before the operator's key was replaced; the CA's key is sealed anew then."""
    world = MemoryCatalog.set_up()
    world.do(bootstrap_acl(stamp(), acl_bootstrap(1)))
    found = decode_secret_tables(list(snapshot.encode(world.state)))
    assert undecryptable_tokens(found, operator_key.ephemeral_keyring()) == {"key": 1}


async def test_server_keeps_its_node_name_after_restore_and_restart(key_file: Path, tmp_path: Path) -> None:
    async with running_registry(node_name="lost") as old:
        await old.put("/v1/catalog/register", {"Node": "an-agent", "Address": "10.0.0.9"})
        archive = await archive_of(old)
    async with running_registry(data_dir=tmp_path / "data") as new:
        await new.put(SNAPSHOT, archive)
    async with running_registry(data_dir=tmp_path / "data") as again:
        assert again.registry.node == "n1"
        assert {row["Node"] for row in await again.get("/v1/catalog/nodes")} >= {"n1", "an-agent"}


@pytest.mark.parametrize("description", MADE_BY_SERVER)
async def test_freshly_initialized_cluster_restores_without_replace_cluster_flag(
    new: Guarded, saved: tuple[bytes, str, str], description: str
) -> None:
    made = {"Description": description}
    await new.told("PUT", "/v1/acl/policy", {"Name": "any-service", "Rules": "", **made})
    await new.told("PUT", "/v1/acl/token", {"Policies": [{"Name": "any-service"}], **made})
    await new.told("PUT", "/v1/join-token", {"Reusable": True, "Description": MADE_BY_INIT})
    assert await restore(new, saved[0]) == (200, "")


async def restored_by_command(guarded: Guarded, archive: bytes, file: Path, *flags: str) -> None:
    await asyncio.to_thread(file.write_bytes, archive)
    options = ("--http-addr", guarded.client.registry.http, "--token", MANAGEMENT)
    assert await asyncio.to_thread(run, ["snapshot", "restore", str(file), *flags, *options]) == 0


async def accepting(guarded: Guarded, archive: bytes, query: str = "") -> tuple[str, str]:
    """Returns the flag that the refusal of this restore asks for."""
    status, text = await restore(guarded, archive, f"?effect&{query.removeprefix('?')}")
    assert status == 409, text
    return "--accept", id_in(text)


def report_in(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [line for line in capsys.readouterr().err.splitlines() if not line.startswith("note: ")]


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize("revives", [False, True])
async def test_revoked_secrets_are_listed_and_work_again_only_on_request(
    new: Guarded, tmp_path: Path, capsys: pytest.CaptureFixture[str], revives: bool
) -> None:
    kept, gone = [await new.token("", Description=name) for name in ("kept", "leaked")]
    root = await new.told("PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    invited = [await new.told("PUT", "/v1/join-token", {"Node": name}) for name in ("vm1", "vm2")]
    for name in ("web", "orders"):
        await new.told("PUT", f"{REGISTER}?credential", {"Name": name, "Port": 80})
    archive = await archive_of(new.client)
    for row in (gone, root):
        await new.told("DELETE", f"/v1/acl/token/{row['AccessorID']}")
    await new.told("DELETE", f"/v1/join-token/{invited[0]['ID']}")
    await new.told("PUT", "/v1/agent/service/deregister/web")
    await new.told("PUT", f"{REGISTER}?credential", {"Name": "orders", "Port": 80})  # the restore keeps it

    flags = ("--revive-secrets", *await accepting(new, archive, "?revive-secrets")) if revives else ()
    await restored_by_command(new, archive, tmp_path / "backup.snap", *flags)
    heading, *named = report_in(capsys)
    assert ("work again" if revives else "stay revoked") in heading
    assert {line.strip() for line in named} == {
        f"token {gone['AccessorID']} (leaked)",
        f"management token {root['AccessorID']}",
        f"join token {invited[0]['ID']}",
        "credential dc1/n1/web",
    }
    assert [await works(new, row) for row in (kept, gone, root)] == [True, revives, revives]


async def works(guarded: Guarded, token: dict[str, str]) -> bool:
    return (await guarded.call("GET", "/v1/acl/token/self", token=token["SecretID"]))[0] == 200


async def test_restore_names_the_tokens_and_instances_that_it_removes(
    new: Guarded, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rules = 'service_prefix "" { policy = "write" }'
    older = await new.token(rules)
    archive = await archive_of(new.client)
    newer = await new.token(rules, Description="pay")
    for name, token in (("web", older), ("pay", newer)):
        await new.told("PUT", f"{REGISTER}?credential", {"Name": name, "Port": 80}, token["SecretID"])
    assert "this revokes the instance dc1/n1/pay. " in (await restore(new, archive, "?effect"))[1]
    await restored_by_command(new, archive, tmp_path / "backup.snap", *await accepting(new, archive))
    heading, *named = report_in(capsys)
    assert "is out of service" in heading
    assert named == [f"  token {newer['AccessorID']} (pay)", "  instance dc1/n1/pay"]

    for _ in range(LOST_SHOWN + 2):
        await new.told("PUT", "/v1/acl/token", {})
    await restored_by_command(new, archive, tmp_path / "backup.snap")
    assert report_in(capsys)[1 + LOST_SHOWN :] == ["  and 2 more"]


async def test_two_wrong_restores_are_taken_back_by_the_first_printed_command(
    key_file: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with guarded_registry(tmp_path / "data") as guarded:
        await guarded.told("PUT", "/v1/config", intention("deny"))
        archive = await archive_of(guarded.client)
        await guarded.told("PUT", "/v1/kv/invoices/1", "paid")
        await guarded.told("PUT", "/v1/config", intention("allow"))
        token = await guarded.token('key_prefix "" { policy = "read" }')
        await restored_by_command(guarded, archive, tmp_path / "backup.snap")
        place, way_back = capsys.readouterr().out.splitlines()[-2:]
        assert "server n1" in place
        await guarded.told("PUT", "/v1/kv/other", "key")
        await restored_by_command(guarded, archive, tmp_path / "backup.snap")
        assert not await works(guarded, token)

        command = shlex.split(way_back)[1:]
        assert (await asyncio.to_thread(Path(command[2]).stat)).st_mode & 0o777 == 0o600
        command += ["--http-addr", guarded.client.registry.http, "--token", MANAGEMENT]
        assert await asyncio.to_thread(run, command) == 1
        assert await asyncio.to_thread(run, [*command, "--accept", id_in(capsys.readouterr().err)]) == 0
        assert await guarded.told("GET", "/v1/kv/invoices/1", None, token["SecretID"])
        assert await is_allowed(guarded)
        assert len(dated_copies(tmp_path / "data/replaced")) == 3, "the refused restore made none"


async def test_unused_cluster_keeps_no_copy_and_a_failed_copy_stops_no_restore(
    saved: tuple[bytes, str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with guarded_registry(tmp_path / "data") as guarded:
        await restored_by_command(guarded, saved[0], tmp_path / "backup.snap")
        assert "replaced state" not in "".join(capsys.readouterr())
        await asyncio.to_thread((tmp_path / "data/replaced").touch, exist_ok=False)
        await restored_by_command(guarded, saved[0], tmp_path / "backup.snap")
        said = capsys.readouterr()
        assert "no copy of the replaced state" in said.err
        assert "is saved" not in said.out


def test_rotated_management_token_is_neither_offered_back_nor_called_lost() -> None:
    def with_own_token(number: int, *revoked: str) -> State:
        world = MemoryCatalog.set_up()
        world.do(bootstrap_acl(stamp(), acl_bootstrap(number)))
        (token,) = (row for row in world.state[TOKENS].values() if row.grants.policies)
        world.do(set_secrets(stamp(), world.state[SECRETS], b"", 0, token.accessor_id, revoked))
        return world.state

    saved = with_own_token(1)
    before = with_own_token(2, saved[SECRETS].accessor_id)
    restored = MemoryCatalog.set_up().state
    assert find_dropped_secrets(saved, with_own_token(2), restored, 0), "a deleted one can come back"
    assert find_dropped_secrets(saved, before, restored, 0) == []
    assert find_lost_secrets(before, restored, 0) == []


def intention(action: str) -> dict[str, object]:
    return {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": action}]}


async def is_allowed(guarded: Guarded) -> bool:
    return (await guarded.told("GET", "/v1/connect/intentions/check?source=web&destination=db"))["Allowed"]


async def test_restore_that_widens_access_is_refused_until_that_is_accepted(
    new: Guarded, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    leaked = await new.token("")
    await new.told("PUT", "/v1/config", intention("allow"))
    archive = await archive_of(new.client)
    await new.told("PUT", "/v1/config", intention("deny"))
    await new.told("DELETE", f"/v1/acl/token/{leaked['AccessorID']}")
    index = new.client.registry.log.view().index
    for query in ("", "?revive-secrets", "?replace-cluster", "?accept-widening", "?accept=0123456789"):
        status, text = await restore(new, archive, query)
        assert (status, "web → db" in text) == (409, True)
    assert new.client.registry.log.view().index == index
    earlier = id_in(text)
    for action in "allow", "deny":
        await new.told("PUT", "/v1/config", intention(action))
    assert (await restore(new, archive, f"?accept={earlier}"))[0] == 409, "an id fits no later deny"
    await restored_by_command(new, archive, tmp_path / "backup.snap", *await accepting(new, archive))
    assert "web → db" in capsys.readouterr().err
    assert (await is_allowed(new), await works(new, leaked)) == (True, False)


async def test_deny_that_is_written_during_a_restore_is_not_erased(
    new: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    await new.told("PUT", "/v1/config", intention("allow"))
    propose = Restorer._propose_parts

    async def deny_first(*arguments: Any) -> None:
        await new.told("PUT", "/v1/config", intention("deny"))
        await propose(*arguments)

    monkeypatch.setattr(Restorer, "_propose_parts", deny_first)
    assert "rules have changed" in (await restore(new, await archive_of(new.client)))[1]
    assert not await is_allowed(new)


async def test_token_that_restores_stays_with_its_policy_and_other_new_tokens_go(new: Guarded) -> None:
    archive = await archive_of(new.client)
    own = await new.token('acl = "write"')
    other = await new.token("")
    await new.told("PUT", SNAPSHOT, archive, own["SecretID"])
    assert await new.told("PUT", "/v1/acl/token", {}, own["SecretID"])
    assert not await works(new, other)


async def test_restore_that_leaves_no_lasting_manager_is_refused() -> None:
    async with running_registry(acl=AclSettings()) as client:
        guarded = Guarded(client)
        first = await bootstrap(guarded.client)
        archive = (await guarded.client.call("GET", SNAPSHOT, X_Consul_Token=first))[2]
        manager = {"Policies": [{"Name": "global-management"}]}
        lasting = (await guarded.told("PUT", "/v1/acl/token", manager, first))["SecretID"]
        brief = (await guarded.told("PUT", "/v1/acl/token", manager | {"ExpirationTTL": "1h"}, first))[
            "SecretID"
        ]
        accessor = (await guarded.told("GET", "/v1/acl/token/self", None, first))["AccessorID"]
        await guarded.told("DELETE", f"/v1/acl/token/{accessor}", None, lasting)
        assert "no lasting token" in (await guarded.call("PUT", SNAPSHOT, archive, brief))[1]
        await guarded.told("PUT", SNAPSHOT, archive, lasting)
        assert await guarded.told("GET", "/v1/acl/tokens", None, lasting)


async def test_restore_into_new_cluster_warns_generically_about_revoked_secrets(
    new: Guarded, saved: tuple[bytes, str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    await restored_by_command(new, saved[0], tmp_path / "backup.snap")
    (warning,) = capsys.readouterr().err.splitlines()
    assert "work again" in warning
    assert "cannot name them" in warning


async def leaf_serial(it: Guarded, token: dict[str, str]) -> int:
    leaf = await it.told("GET", "/v1/agent/connect/ca/leaf/web", None, token["SecretID"])
    return int(leaf["SerialNumber"].replace(":", ""), 16)


@pytest.mark.invariant("revocation")
async def test_restore_keeps_leaves_revoked_or_revocable(new: Guarded) -> None:
    def revoked() -> set[int]:
        return {row.serial for row in new.client.registry.log.view()[REVOCATIONS].values()}

    early, late = [await new.token('service "web" { policy = "write" }') for _ in range(2)]
    first = await leaf_serial(new, early)
    archive = await archive_of(new.client)
    await new.told("DELETE", f"/v1/acl/token/{early['AccessorID']}?credentials=revoke")
    assert (await restore(new, archive))[0] == 200
    assert revoked() == {first}
    second = await leaf_serial(new, late)
    assert second != first
    assert (await restore(new, archive))[0] == 200
    await new.told("DELETE", f"/v1/acl/token/{late['AccessorID']}?credentials=revoke")
    assert revoked() == {first, second}


@pytest.mark.parametrize("flag", ["--everything", "--revoke-credentials"])
async def test_new_servers_do_not_claim_to_revoke_leaves_that_they_never_knew(
    new: Guarded, flag: str, capsys: pytest.CaptureFixture[str]
) -> None:
    async def delete(token: dict[str, str]) -> int:
        options = ("--http-addr", new.client.registry.http, "--token", MANAGEMENT)
        return await asyncio.to_thread(run, ["acl", "token", "delete", flag, token["AccessorID"], *options])

    async with guarded_registry() as old:
        token = await old.token("")
        archive = await archive_of(old.client)
    for _ in range(2):  # the second restore is of the cluster's own snapshot
        assert (await restore(new, archive))[0] == 200
    assert await delete(token) == 1
    said = "".join(capsys.readouterr())
    assert "weft intention create --deny" in said
    assert "weft ca rotate" in said
    assert await delete(await new.told("PUT", "/v1/acl/token", {})) == 0


@pytest.mark.parametrize(("room", "has_copy"), [(350_000, False), (500_000, True)])
async def test_copy_of_the_replaced_state_leaves_room_for_the_restore(
    tmp_path, monkeypatch, capsys, room, has_copy
):
    async with guarded_registry(tmp_path / "data") as guarded:
        await guarded.told("PUT", "/v1/kv/large", os.urandom(100_000))
        archive = await archive_of(guarded.client)
        await guarded.told("PUT", "/v1/kv/later", "gone")
        leave_room(monkeypatch, tmp_path / "data/replaced", room)
        await restored_by_command(guarded, archive, tmp_path / "backup.snap")
        assert ("too little disk space" in capsys.readouterr().err) != has_copy
        assert len(list((tmp_path / "data/replaced").iterdir())) == has_copy
        assert (await guarded.call("GET", "/v1/kv/later"))[0] == 404


@pytest.mark.system
async def test_large_restore_needs_no_temporary_file(new, tmp_path, monkeypatch):
    for number in range(20):
        await new.told("PUT", f"/v1/kv/{number}", bytes(500_000))
    archive = await archive_of(new.client)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    assert await restore(new, archive) == (200, "")


async def test_restore_that_undoes_a_rotation_of_the_ca_is_refused_until_that_is_accepted(
    new: Guarded,
) -> None:
    def signing() -> str:
        return active_root(new.client.registry.log.view()).id

    archive, before = await archive_of(new.client), signing()
    await new.told("PUT", "/v1/connect/ca/configuration?rotate", {})
    await until(lambda: signing() != before)
    status, said = await restore(new, archive)
    assert status == 409 and "signs again with the replaced CA root" in said
    assert (await restore(new, archive, f"?accept={id_in(said)}"))[0] == 200
    assert signing() == before
