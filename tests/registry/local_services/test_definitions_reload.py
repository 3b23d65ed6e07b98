"""Definition files over time: all or nothing, gone when they are gone, apart from what the API registered."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.catalog.tables.checks import CheckDefinition
from registry.errors import CommandRefused, ServerTooOld
from registry.local_services import validation
from registry.local_services.check_definition import CheckSpec
from registry.local_services.definitions import ABSENCE_S, DefinitionFiles
from registry.local_services.errors import InvalidDefinition
from registry.local_services.scripts import ScriptPolicy
from tests.registry.local_services.machine import Machine
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.kernel.errors import ConfigError, UsageError


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[Machine]:
    made = Machine(tmp_path)
    yield made
    await made.close()


async def reload_for_good(files: DefinitionFiles) -> None:
    await files.reload()
    await asyncio.sleep(ABSENCE_S)
    await files.reload()


async def test_reload_deregisters_only_definitions_removed_from_files(machine: Machine) -> None:
    await machine.agent.register(b'{"Name": "by-api"}', UNRESTRICTED)
    machine.write(
        "a.hcl", 'service { name = "a" check { id = "one" ttl = "9s" } check { id = "two" ttl = "9s" } }'
    )
    machine.write("b.json", '{"service": {"name": "b"}, "check": {"name": "disk", "ttl": "9s"}}')
    files = machine.files()
    await files.reload()
    assert machine.ids() == ["a", "b", "by-api"]
    assert set(machine.checks()) == {"one", "two", "disk"}
    (machine.definitions / "b.json").unlink()
    machine.write("a.hcl", 'service { name = "a" check { id = "two" ttl = "9s" } }')
    await reload_for_good(files)
    assert machine.ids() == ["a", "by-api"]
    assert set(machine.checks()) == {"two"}


async def test_removing_sidecar_block_deregisters_sidecar(machine: Machine) -> None:
    machine.write("a.hcl", 'service { name = "a" connect { sidecar_service {} } }')
    files = machine.files()
    await files.reload()
    assert machine.ids() == ["a", "a-sidecar-proxy"]
    machine.write("a.hcl", 'service { name = "a" }')
    await reload_for_good(files)
    assert machine.ids() == ["a"]
    assert not machine.checks()


@pytest.mark.parametrize("restarts", [False, True])
async def test_sidecar_has_the_checks_of_its_file_and_of_the_api(machine: Machine, restarts: bool) -> None:
    body = 'service {{ name = "a" connect {{ sidecar_service {{ {} }} }} }}'
    defaults = {"service:a-sidecar-proxy:1", "service:a-sidecar-proxy:2"}
    machine.write("a.hcl", body.format(""))
    files = machine.files()
    await files.reload()
    by_api = CheckSpec("", "by-api", "", "", "a-sidecar-proxy", "ttl", CheckDefinition(ttl_ms=9000))
    await machine.agent.register_check(by_api, UNRESTRICTED)
    for checks, expected in (
        ("", defaults),
        ('check { ttl = "9s" }', {"service:a-sidecar-proxy"}),
        ('check { id = "old" ttl = "9s" }', {"old"}),
        ('check { id = "new" ttl = "9s" }', {"new"}),
        ("", defaults),
    ):
        machine.write("a.hcl", body.format(checks))
        await (machine.files() if restarts else files).reload()
        assert set(machine.checks()) == expected | {"by-api"}


async def test_saved_ids_keep_their_meaning_for_released_versions(machine: Machine) -> None:
    (saved := machine.folder / "defined.json").write_text('{"services": [], "checks": []}')
    saved.chmod(0o600)
    machine.write("a.hcl", 'service { name = "a" check { ttl = "9s" } connect { sidecar_service {} } }')
    await machine.files().reload()
    assert json.loads(saved.read_text())["checks"] == ["service:a"]


async def test_service_stays_while_check_file_still_references_it(machine: Machine) -> None:
    machine.write("a.hcl", 'service { name = "a" }')
    machine.write("b.hcl", 'check { name = "c" service_id = "a" ttl = "9s" }')
    files = machine.files()
    await files.reload()
    (machine.definitions / "a.hcl").unlink()
    with pytest.raises(InvalidDefinition, match='check "c": no file defines its service "a";'):
        await files.reload()
    assert (machine.ids(), set(machine.checks())) == (["a"], {"c"})
    (machine.definitions / "b.hcl").unlink()
    await reload_for_good(files)
    assert (machine.ids(), set(machine.checks())) == ([], set())


async def test_definition_removed_while_stopped_is_deregistered_after_the_start(machine: Machine) -> None:
    machine.write("a.hcl", 'service { name = "a" } service { name = "b" }')
    await machine.files().reload()
    machine.write("a.hcl", 'service { name = "b" }')
    await reload_for_good(machine.files())
    assert machine.ids() == ["b"]


async def test_reload_keeps_check_status(machine: Machine) -> None:
    machine.write("a.hcl", 'service { name = "a" check { id = "c" ttl = "99s" } }')
    files = machine.files()
    await files.reload()
    await machine.agent.set_status(machine.agent.check("c"), "passing", "well")
    machine.write("a.hcl", 'service { name = "a" port = 9 check { id = "c" ttl = "99s" } }')
    await files.reload()
    assert machine.checks() == {"c": "passing"}


async def test_maintenance_outlives_a_reload(machine: Machine) -> None:
    machine.write("a.hcl", 'service { name = "a" check { id = "c" ttl = "99s" } }')
    files = machine.files()
    await files.reload()
    await machine.agent.set_service_maintenance("a", True, "moving", UNRESTRICTED)
    await files.reload()
    assert "_service_maintenance:a" in machine.checks()


@pytest.mark.parametrize(
    "wrong",
    [
        'service { name = "a" port = "x" }',
        'service { name = "a" } service { name = "a" }',
        "service {",
        'check { name = "c" service_id = "nobody" ttl = "9s" }',
    ],
)
async def test_invalid_file_keeps_its_old_definitions_while_other_files_reload(
    machine: Machine, wrong: str
) -> None:
    machine.write("b.hcl", 'service { name = "b" port = 3 }')
    machine.write("a.hcl", 'service { name = "a" port = 1 }')
    files = machine.files()
    await files.reload()
    machine.write("a.hcl", 'service { name = "a" port = 2 }')
    machine.write("b.hcl", wrong)
    with pytest.raises((UsageError, CommandRefused), match=r"b\.hcl"):
        await files.reload()
    assert [(row.id, row.port) for row in machine.agent.services()] == [("a", 2), ("b", 3)]


async def test_sidecars_loaded_together_get_distinct_stable_ports(machine: Machine) -> None:
    body = 'service {{ name = "{0}" port = 80 connect {{ sidecar_service {{}} }} }}'
    machine.write("a.hcl", "\n".join(body.format(name) for name in "abc"))
    files = machine.files()
    await files.reload()
    ports = [row.port for row in machine.agent.services() if row.kind]
    assert len(set(ports)) == 3
    await files.reload()
    assert [row.port for row in machine.agent.services() if row.kind] == ports


async def test_service_token_from_file_is_passed_to_callback(machine: Machine) -> None:
    machine.write("a.hcl", 'service { name = "a" token = "secret-of-a" } service { name = "b" }')
    await machine.files().reload()
    assert [(it.spec.service.id, it.token) for it in machine.told] == [("a", "secret-of-a"), ("b", "")]


async def test_local_script_policy_allows_script_checks_from_files_but_not_api(tmp_path: Path) -> None:
    script = 'service { name = "a" check { id = "c" args = ["true"] interval = "9s" } }'
    for policy, works in ((ScriptPolicy.LOCAL, True), (ScriptPolicy.OFF, False)):
        (tmp_path / policy.value).mkdir()
        machine = Machine(tmp_path / policy.value, policy)
        machine.write("a.hcl", script)
        if works:
            await machine.files().reload()
            assert machine.ids() == ["a"]
            with pytest.raises(UsageError, match="remote calls"):
                await machine.agent.register(
                    b'{"Name": "b", "Check": {"Args": ["true"], "Interval": "9s"}}', UNRESTRICTED
                )
        else:
            with pytest.raises(UsageError, match="Scripts are disabled"):
                await machine.files().reload()
        await machine.close()


async def test_definition_file_changes_are_reloaded_automatically(machine: Machine) -> None:
    files, tasks = machine.files(), Tasks()
    tasks.spawn(files.run(), "definitions")
    try:
        await asyncio.sleep(0)
        machine.write("a.hcl", 'service { name = "a" }')
        await until(lambda: machine.ids() == ["a"], "the new file is read")
        machine.write("a.hcl", "service {")
        machine.write("b.hcl", 'service { name = "b" }')
        machine.write("a.hcl", 'service { name = "a" port = 7 }')
        await until(lambda: machine.ids() == ["a", "b"], "both are read")
        (machine.definitions / "a.hcl").unlink()
        await until(lambda: machine.ids() == ["b"], "and its end is noticed", within_s=ABSENCE_S + 2)
    finally:
        await tasks.close()


async def test_unreadable_config_dir_error_mentions_flag(machine: Machine) -> None:
    machine.definitions.rmdir()
    with pytest.raises(ConfigError, match="--config-dir"):
        await machine.files().reload()


async def test_definitions_that_need_newer_servers_load_after_the_upgrade(
    machine: Machine, monkeypatch
) -> None:
    machine.write("a.hcl", 'service { name = "a" }')
    propose = machine.log.propose

    async def refuse_once(_command) -> None:
        monkeypatch.setattr(machine.log, "propose", propose)
        raise ServerTooOld("upgrade all servers")

    monkeypatch.setattr(machine.log, "propose", refuse_once)
    monkeypatch.setattr("registry.local_services.definitions.RETRY_S", 0)
    await machine.files()._load_with_retry()
    assert machine.ids() == ["a"]


PLAIN = 'service { name = "a" connect { sidecar_service {} } }'
UNGUARDED = PLAIN.replace("{}", '{ proxy { envoy_extensions = [{ name = "builtin/ext-authz" }] } }')


@pytest.mark.parametrize("was_registered", [False, True])
async def test_file_with_a_guard_without_effect_is_refused_like_a_request(machine, was_registered):
    files = machine.files()
    if was_registered:
        machine.write("a.hcl", PLAIN)
        await files.reload()
    machine.write("a.hcl", UNGUARDED)
    machine.write("b.hcl", 'service { name = "b" }')
    for process in files, machine.files():
        with pytest.raises(
            InvalidDefinition, match=r'a\.hcl: service "a": Proxy\.EnvoyExtensions: has no effect'
        ):
            await process.reload()
    assert machine.ids() == (["a", "a-sidecar-proxy", "b"] if was_registered else ["b"])
    assert not any(b"ext-authz" in row.proxy.rest_json for row in machine.agent.services() if row.proxy)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_instance_that_an_older_release_took_from_such_a_file_stays(machine, monkeypatch, is_lost):
    machine.write("a.hcl", UNGUARDED)
    with monkeypatch.context() as patch:
        patch.setattr(validation, "refuse_ineffective", lambda *_: None)
        await machine.files().reload()
    if is_lost:  # as by the restore of a server
        await machine.agent.deregister("a", UNRESTRICTED)
    files = machine.files()
    assert "has no effect" in (await files.load()).ignored[0]
    await files.reload()
    assert machine.ids() == ["a", "a-sidecar-proxy"]
