"""Rights do not grow on the way to a server, and bad news gets there without them."""

import orjson

from registry.processes.settings import AclSettings
from tests.registry.agent.sync.relayed_agent import site
from tests.support.waiting import until
from weft.telemetry.logs import without_secrets


async def test_tokenless_request_via_agent_does_not_use_server_default_token(tmp_path):
    async with site(tmp_path, acl=AclSettings()) as it:
        default = {"Token": it.management}
        await it.server.call("PUT", "/v1/agent/token/default", default, X_Consul_Token=it.management)
        for request in (
            ("PUT", "/v1/kv/a", b"1"),
            ("GET", "/v1/kv/a"),
            ("GET", "/v1/snapshot"),
            ("PUT", "/v1/agent/service/register", {"Name": "a"}),
        ):
            assert [(await to.call(*request))[0] for to in (it.server, it.agent)] == [200, 403], request


async def test_check_output_and_log_redact_url_password(tmp_path):
    async with site(tmp_path) as it:
        url = f"http://ann:p@ss@{it.server.registry.http}/v1/status/leader?password=hunter2&a=b"
        await it.agent.put("/v1/agent/check/register", {"Name": "c", "HTTP": url, "Interval": "1s"})
        output = await until(lambda: it.process.agent.check("c").output)
    for text in output, without_secrets(url):
        assert f"http://[redacted]@{it.server.registry.http}/v1/status/leader?password=[redacted]&a=b" in text


async def test_agent_that_has_not_joined_removes_an_instance_whose_health_it_may_not_report(tmp_path):
    async with site(tmp_path, acl=AclSettings()) as it:

        async def ask(to, *request, token=it.management):
            status, _, body = await to.call(*request, X_Consul_Token=token)
            assert status == 200, body
            await it.process._sync.wait_synced()
            return body and orjson.loads(body)

        async def serves_after(path):
            await ask(it.agent, "PUT", f"/v1/agent/{path}")
            return bool(await ask(it.server, "GET", "/v1/health/service/shop?passing"))

        node = await ask(
            it.server, "PUT", "/v1/acl/token", {"NodeIdentities": [{"NodeName": "a1", "Datacenter": "dc1"}]}
        )
        await ask(it.agent, "PUT", "/v1/agent/token/agent", {"Token": node["SecretID"]})
        team = await ask(it.server, "PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "shop"}]})
        register = (
            "PUT",
            "/v1/agent/service/register",
            {"Name": "shop", "Check": {"TTL": "1h", "Status": "passing"}},
        )
        await ask(it.agent, *register, token=team["SecretID"])
        await ask(it.server, "DELETE", f"/v1/acl/token/{team['AccessorID']}")
        assert await serves_after("check/pass/service:shop?note=new")
        assert not await serves_after("check/fail/service:shop")
        assert not await ask(it.server, "GET", "/v1/catalog/service/shop")
        await ask(it.agent, *register)
        assert await serves_after("check/pass/service:shop")
