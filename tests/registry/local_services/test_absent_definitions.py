"""A definition that leaves the files is deregistered only if it stays away."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.catalog.tables.checks import CheckDefinition
from registry.errors import DiskFull
from registry.local_services.check_definition import CheckSpec
from registry.local_services.definitions import ABSENCE_S
from tests.registry.local_services.machine import Machine
from tests.support.sources import PROJECT
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError

WEB = """service {
  name = "web"  port = 80  tags = ["standby"]  enable_tag_override = true
  check { id = "beat"  ttl = "1h" }
  connect { sidecar_service { check { ttl = "1h" } } }
}
"""
DISK = 'check { name = "disk"  ttl = "1h" }'
OTHER = 'service { name = "other" }'
ALL = ["other", "web", "web-sidecar-proxy"]
SOONER_S = ABSENCE_S - 2
LATER_S = ABSENCE_S + 2


@pytest.fixture
async def machine(tmp_path):
    made = Machine(tmp_path)
    made.write("other.hcl", OTHER)
    made.write("web.hcl", WEB + DISK)
    yield made
    await made.close()


@asynccontextmanager
async def watching(machine):
    """Follows the files, as a process does from its start to its end."""
    files = machine.files()
    tasks = Tasks()
    with suppress(WeftError):
        await files.load()
    tasks.spawn(files.run(), "definitions")
    try:
        yield files
    finally:
        await tasks.close()


def empty(machine):
    machine.write("web.hcl", "")


def remove(machine):
    (machine.definitions / "web.hcl").unlink()


def cut_between_blocks(machine):
    machine.write("web.hcl", WEB)


def cut_within_a_block(machine):
    machine.write("web.hcl", WEB[:40])


def rename_as_an_editor(machine):
    (machine.definitions / "web.hcl").rename(machine.definitions / "web.hcl~")


def move_the_folder(machine):
    machine.definitions.rename(machine.folder / "old")


def swap_the_folder(machine):
    move_the_folder(machine)
    machine.definitions.mkdir()


@pytest.mark.parametrize("meanwhile", ["nothing", "reload", "restart"])
@pytest.mark.parametrize(
    "leave",
    [
        empty,
        remove,
        cut_between_blocks,
        cut_within_a_block,
        rename_as_an_editor,
        move_the_folder,
        swap_the_folder,
    ],
)
async def test_definition_that_returns_in_time_loses_nothing(machine, leave, meanwhile):
    agent = machine.agent
    async with watching(machine) as files:
        await agent.set_service_maintenance("web", True, "moving", UNRESTRICTED)
        await agent.set_status(agent.check("beat"), "passing", "well")
        await agent.set_status(agent.check("disk"), "passing", "well")
        await agent._register_batches([replace(agent.service("web"), tags=("primary",))], [])
        before = agent.services(), agent.checks()

        async def return_in_another_file():
            await asyncio.sleep(SOONER_S)
            assert (agent.services(), agent.checks()) == before
            machine.definitions.mkdir(exist_ok=True)
            empty(machine)
            machine.write("other.hcl", WEB + DISK + OTHER)
            await asyncio.sleep(LATER_S)

        leave(machine)
        if meanwhile == "reload":
            with suppress(WeftError):
                await files.reload()
        if meanwhile != "restart":
            await return_in_another_file()
    if meanwhile == "restart":
        async with watching(machine):
            await return_in_another_file()
    assert (agent.services(), agent.checks()) == before


@pytest.mark.parametrize("leave", [empty, remove])
async def test_definition_that_stays_away_goes_after_the_time_of_the_manual(machine, leave):
    assert f"for **{ABSENCE_S:g} seconds**" in (PROJECT / "docs/reference/service-definition.md").read_text()
    async with watching(machine):
        leave(machine)
        for port in range(1, int(SOONER_S), 2):  # loads for other files do not delay it
            machine.write("other.hcl", f'service {{ name = "other" port = {port} }}')
            await asyncio.sleep(2)
        assert machine.ids() == ALL
        await asyncio.sleep(LATER_S - SOONER_S)
        assert (machine.ids(), machine.checks()) == (["other"], {})


@pytest.mark.parametrize("between", [WEB + DISK, "service {"], ids=["returns", "invalid"])
async def test_each_absence_has_the_whole_time(machine, between):
    async with watching(machine):
        for text in ("", between, ""):
            machine.write("web.hcl", text)
            await asyncio.sleep(SOONER_S)
        assert machine.ids() == ALL
        await until(lambda: machine.ids() == ["other"], within_s=LATER_S)


@pytest.mark.parametrize("restarts", [False, True])
async def test_check_that_is_edited_out_of_its_service_goes_at_once(machine, restarts):
    files = machine.files()
    await files.reload()
    machine.write("web.hcl", WEB.replace('"beat"', '"pulse"'))
    await (machine.files() if restarts else files).reload()
    assert set(machine.checks()) == {"pulse", "disk", "service:web-sidecar-proxy"}


async def test_check_in_a_file_of_its_own_waits_although_its_service_is_defined(machine):
    async with watching(machine) as files:
        machine.write("web.hcl", WEB.replace('"beat"', '"pulse"'))
        machine.write("beat.hcl", 'check { name = "beat"  service_id = "web"  ttl = "1h" }')
        await files.reload()
        machine.write("beat.hcl", "")
        await asyncio.sleep(SOONER_S)
        assert "beat" in machine.checks()
        await until(lambda: "beat" not in machine.checks(), within_s=LATER_S)


async def test_registration_through_the_api_takes_over_an_absent_definition(machine):
    disk = CheckSpec("", "disk", "", "", "", "ttl", CheckDefinition(ttl_ms=9000))
    async with watching(machine) as files:
        remove(machine)
        await files.reload()
        await machine.agent.register(b'{"Name": "web", "Check": {"ID": "beat", "TTL": "1h"}}', UNRESTRICTED)
        await machine.agent.register_check(disk, UNRESTRICTED)
    async with watching(machine):
        await asyncio.sleep(LATER_S)
    assert (machine.ids(), set(machine.checks())) == (["other", "web"], {"beat", "disk"})


async def test_registration_through_the_api_leaves_a_present_definition_to_its_file(machine):
    async with watching(machine):
        await machine.agent.register(b'{"Name": "web"}', UNRESTRICTED)
        remove(machine)
        await until(lambda: machine.ids() == ["other"], within_s=LATER_S)


async def test_deregistration_that_fails_is_tried_again_after_a_pause(machine, monkeypatch):
    attempts = []

    async def refuse(command):
        attempts.append(command)
        raise DiskFull("no room")

    async with watching(machine) as files:
        remove(machine)
        await files.reload()
        with monkeypatch.context() as patch:
            patch.setattr(machine.log, "propose", refuse)
            await asyncio.sleep(ABSENCE_S + SOONER_S)
        assert (len(attempts), machine.ids()) == (1, ALL)
        await until(lambda: machine.ids() == ["other"], within_s=LATER_S)


async def test_renamed_service_goes_at_once_if_its_check_goes_with_the_new_name(machine):
    async with watching(machine) as files:
        machine.write("web.hcl", WEB.replace('"web"', '"shop"') + DISK)
        await files.reload()
        assert machine.ids() == ["other", "shop", "shop-sidecar-proxy"]


async def test_duplicate_is_named_with_the_file_that_counts(machine):
    machine.write("web.bak.hcl", WEB)
    with pytest.raises(
        WeftError, match=r'web\.hcl: service "web": is defined twice, first in .*web\.bak\.hcl'
    ):
        await machine.files().reload()
