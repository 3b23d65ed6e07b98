"""A sidecar with a credential file, whose instance is deregistered in the catalog behind its agent's back."""

import asyncio
import json
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from registry.catalog.cross_table import liveness
from registry.catalog.tables.members import MEMBERS
from registry.catalog.tables.services import SERVICES
from registry.identity.credentials import authenticate, may_work_again
from registry.identity.errors import Unauthenticated
from sidecar.app import Sidecar, serve
from sidecar.config.options import SidecarConfig
from tests.sidecar.test_app import RecordedSwitch
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, guarded_registry
from tests.support.control_plane.local_agent import joined_agent, quick_leases
from tests.support.waiting import until
from weft.identity.credential import Credential
from weft.kernel.clock import SystemClock
from weft.mesh_client.errors import CredentialRejected, CredentialSuspended

REGISTER = "/v1/agent/service/register"
WEB = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}
DEREGISTER = ("PUT", "/v1/catalog/deregister", {"Node": "vm1", "ServiceID": "web"})


@pytest.fixture
async def server():
    with quick_leases():
        async with guarded_registry() as found:
            yield found


@pytest.fixture
async def agent(server, tmp_path):
    async with joined_agent(server.client.registry, tmp_path / "agent", "vm1") as process:
        yield Guarded(replace(server.client, registry=process))


async def deploy(agent, token=MANAGEMENT):
    return Credential.from_json(json.dumps(await agent.told("PUT", f"{REGISTER}?credential", WEB, token)))


async def sync(agent):
    anti_entropy = agent.client.registry._sync
    anti_entropy.request_full_sync()
    await anti_entropy.wait_synced()


def is_accepted(server, credential):
    state = server.client.registry.log.view()
    assert ("vm1", "web") in state[SERVICES]
    with suppress(Unauthenticated):
        return bool(authenticate(state, credential.metadata()[1]))
    return False


async def test_sidecar_waits_for_its_agent_but_exits_on_deregistration_there(server, agent, tmp_path):
    (await deploy(agent)).write(tmp_path / "credential")
    config, switches = SidecarConfig(tmp_path / "credential", admin_port=0), []

    def make_sidecar():
        switches.append(RecordedSwitch())
        return Sidecar(config, SystemClock(), random.Random(1), switches[-1].make)

    task = asyncio.create_task(serve(make_sidecar))
    try:
        await until(lambda: "start" in switches[0].told if switches else False)
        await server.told(*DEREGISTER)
        await until(lambda: len(switches) == 2)
        assert switches[0].told[-1] == ("drain", 0.0)
        assert not switches[1].told

        await sync(agent)
        await until(lambda: "start" in switches[1].told)

        await agent.told("PUT", "/v1/agent/service/deregister/web")
        await until(task.done)
        assert isinstance(task.exception(), CredentialRejected)
        assert not isinstance(task.exception(), CredentialSuspended)
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_credential_works_again_when_its_agent_rejoins_after_a_long_absence(
    server, tmp_path, monkeypatch
):
    registry = server.client.registry
    async with joined_agent(registry, tmp_path / "agent", "vm1") as process:
        credential = await deploy(Guarded(replace(server.client, registry=process)))

    async def is_reaped():
        gone = liveness.reap_report(registry.log.view()[MEMBERS].get(("vm1",)), suspends_credentials=True)
        await registry._writer.propose(lambda stamp: liveness.report_agents(stamp, [gone]))
        return not len(registry.log.view()[MEMBERS])

    monkeypatch.setattr(liveness, "may_return", lambda *_: False)
    await until(is_reaped)
    assert may_work_again(registry.log.view(), credential.metadata()[1])
    async with joined_agent(registry, tmp_path / "agent", "vm1"):
        await until(lambda: ("vm1", "web") in registry.log.view()[SERVICES])
        assert is_accepted(server, credential)


async def test_deregistration_at_agent_ends_credential_that_is_suspended_already(server, agent):
    credential = await deploy(agent)
    await server.told(*DEREGISTER)
    await agent.told("PUT", "/v1/agent/service/deregister/web")
    await sync(agent)
    await agent.told("PUT", REGISTER, WEB)
    await sync(agent)
    assert not is_accepted(server, credential)


async def test_credential_of_deleted_token_is_not_resumed(server, agent):
    token = await server.token('service_prefix "web" { policy = "write" }')
    credential = await deploy(agent, token["SecretID"])
    await agent.told("PUT", REGISTER, WEB)  # with another token
    await sync(agent)
    await server.told(*DEREGISTER)
    await server.told("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    await sync(agent)
    assert not is_accepted(server, credential)
