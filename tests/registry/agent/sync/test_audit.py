"""A change at an agent is in an audit log, under the token of the user who made it."""

import errno
import os
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from registry.agent.sync.callers import UNVERIFIED, DownPolicy
from registry.api.agent.routes import LOCAL_ROUTES
from registry.api.http.audit import SYNC
from registry.audit.errors import AuditFileUnusable
from registry.audit.settings import AuditSettings
from registry.errors import NoServers
from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded
from tests.support.control_plane.local_agent import joined_agent
from tests.support.control_plane.registry import running_registry
from tests.support.real_processes.logs import json_lines
from tests.support.waiting import until

RULES = "".join(f'{it}_prefix "" {{ policy = "write" }}\n' for it in ("agent", "node", "service"))
WEB = {"Name": "web", "Check": {"TTL": "1h"}}
WRITES = {
    "service/register": WEB,
    "check/register": {"Name": "disk", "TTL": "1h"},
    "check/pass/disk": None,
    "check/warn/disk": None,
    "check/fail/disk": None,
    "check/update/disk": {"Status": "passing"},
    "check/deregister/disk": None,
    "service/maintenance/web?enable=true&reason=patch": None,
    "maintenance?enable=false": None,
    "token/dns": {"Token": "the-secret-for-dns"},
    "reload": None,
    "service/deregister/web": None,
    "leave": None,
}


@asynccontextmanager
async def site(folder, **settings):
    """A server and an agent. `lines` returns the requests in either's log, which is whole after the block."""
    logs = {"server": folder / "server.log", "agent": folder / "agent" / "audit.log"}
    acl, own = (
        AclSettings(management=ManagementToken(MANAGEMENT)),
        AuditSettings(logs["agent"], refuses=False),
    )
    settings = {"audit": own, "has_lease": False, "tokens": {"agent": MANAGEMENT}} | settings
    async with (
        running_registry(acl=acl, audit=AuditSettings(logs["server"])) as client,
        joined_agent(client.registry, folder / "agent", "vm1", **settings) as process,
    ):
        server = Guarded(client)
        yield SimpleNamespace(
            server=server,
            agent=Guarded(replace(client, registry=process)),
            process=process,
            ada=await server.token(RULES, Description="ada"),
            lines=lambda at: [it for it in json_lines(logs[at]) if it["source"]],
        )


@pytest.mark.parametrize("at", ["agent", "server"])
async def test_every_write_to_the_own_node_and_its_denial_name_the_user(tmp_path, at):
    async with site(tmp_path) as it:
        eve = await it.server.token("", Description="eve")
        for path, body in WRITES.items():
            for who, status in (eve, 403), (it.ada, 200):
                answer = await getattr(it, at).call("PUT", f"/v1/agent/{path}", body, who["SecretID"])
                assert answer[0] == status, path
    lines = [line for line in it.lines(at) if line["resource"].startswith("/v1/agent/")]
    assert [(line["resource"], line["outcome"], line["accessor_id"], line["actor"]) for line in lines] == [
        (f"/v1/agent/{path.partition('?')[0]}", outcome, who["AccessorID"], who["Description"])
        for path in WRITES
        for who, outcome in ((eve, "denied"), (it.ada, "done"))
    ]
    assert {line["operation"] for line in lines} == {f"PUT {r.path}" for r in LOCAL_ROUTES if r.is_write}
    assert [line["detail"] for line in lines if "enable" in line["detail"]][1::2] == [
        {"status": 200, "enable": "true", "reason": "patch"},
        {"status": 200, "enable": "false"},
    ]
    assert any(line["index"] for line in lines) == (at == "server")
    assert not any(secret in str(lines) for secret in (it.ada["SecretID"], "the-secret-for-dns"))


async def test_server_marks_an_agents_sync_but_not_a_users_forwarded_write(tmp_path):
    async with site(tmp_path) as it:
        await it.agent.told("PUT", "/v1/agent/service/register", WEB, it.ada["SecretID"])
        await it.process._sync.flush()
        for path in "/v1/agent/force-leave/vm1", "/v1/kv/a":
            await it.agent.client.call("PUT", path, X_Consul_Token=it.ada["SecretID"], **{SYNC: "1"})
    own = [line for line in it.lines("server") if line["accessor_id"] == it.ada["AccessorID"]]
    assert {(line["resource"], "sync" in line["detail"]) for line in own} == {
        ("/v1/catalog/register", True),
        ("/v1/agent/force-leave/vm1", False),
        ("/v1/kv/a", False),
    }
    assert len(it.lines("agent")) == 1


async def test_agent_records_what_it_denies_instead_of_forwarding(tmp_path):
    async with site(tmp_path) as it:
        assert (await it.agent.client.call("PUT", "/v1/kv/a", Host="evil.example"))[0] == 403
    assert [(line["resource"], line["outcome"]) for line in it.lines("agent")] == [("/v1/kv/a", "denied")]


async def test_heartbeats_are_recorded_only_if_they_change_the_status(tmp_path):
    async with site(tmp_path) as it:
        await it.agent.told("PUT", "/v1/agent/service/register", WEB)
        for beat in range(10):
            await it.agent.told("PUT", f"/v1/agent/check/pass/service:web?note={beat}")
    assert len(it.lines("agent")) == 2


@pytest.mark.parametrize("policy", [DownPolicy.EXTEND_CACHE, DownPolicy.ALLOW])
async def test_maintenance_in_an_outage_names_the_user(tmp_path, policy, monkeypatch):
    async with site(tmp_path, down_policy=policy) as it:
        await it.agent.told("GET", "/v1/agent/self", None, it.ada["SecretID"])
        monkeypatch.setattr("registry.agent.sync.callers.FRESH_S", 0)
        monkeypatch.setattr(it.process.servers, "request", no_servers)
        await it.agent.told("PUT", "/v1/agent/maintenance?enable=true", None, it.ada["SecretID"])
        await it.agent.call("PUT", "/v1/agent/maintenance?enable=true", None, "not-in-the-cache")
    assert [(line["outcome"], line["accessor_id"], line.get("actor")) for line in it.lines("agent")] == [
        ("done", it.ada["AccessorID"], "ada"),
        ("done", "", UNVERIFIED) if policy is DownPolicy.ALLOW else ("failed", "", None),
    ]


async def no_servers(*_):
    raise NoServers("No known Consul servers")


def full(*_):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


async def test_maintenance_works_on_a_full_disk_and_is_recorded_later(tmp_path, monkeypatch):
    monkeypatch.setattr("registry.audit.log.RETRY_S", 0.01)
    async with site(tmp_path) as it:
        with monkeypatch.context() as broken:
            broken.setattr(it.process._audit._files, "append", full)
            await it.agent.told("PUT", "/v1/agent/maintenance?enable=true")
            await until(lambda: it.process._audit.failure)
            await it.agent.told("PUT", "/v1/agent/maintenance?enable=false")
    assert [line["detail"]["enable"] for line in it.lines("agent")] == ["true", "false"]


async def test_agent_starts_without_its_default_log_but_not_without_a_required_one(tmp_path):
    async with site(tmp_path, audit=None):
        (path := tmp_path / "agent" / "audit.log").mkdir()
    async with site(tmp_path) as it:
        await it.agent.told("PUT", "/v1/agent/maintenance?enable=true")
    for required in AuditSettings(path), AuditSettings(tmp_path / "missing" / "log", refuses=False):
        with pytest.raises(AuditFileUnusable):
            async with site(tmp_path, audit=required):
                pass
