"""Rights do not grow on the way to a server, and bad news gets there without them."""

from registry.processes.settings import AclSettings
from tests.registry.agent_sync.relayed_agent import site
from tests.support.waiting import until
from weft.kernel.logs import without_secrets


async def test_a_request_without_a_token_does_not_get_the_servers_default_token(tmp_path):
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


async def test_a_checks_output_and_the_log_hide_the_password_of_its_url(tmp_path):
    async with site(tmp_path) as it:
        url = f"http://ann:p@ss@{it.server.registry.http}/v1/status/leader?password=hunter2&a=b"
        await it.agent.put("/v1/agent/check/register", {"Name": "c", "HTTP": url, "Interval": "1s"})
        output = await until(lambda: it.process.agent.check("c").output)
    for text in output, without_secrets(url):
        assert f"http://[redacted]@{it.server.registry.http}/v1/status/leader?password=[redacted]&a=b" in text
