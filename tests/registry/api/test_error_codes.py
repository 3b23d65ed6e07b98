"""An error has its code in a header, and a check has it in a field."""

import asyncio

import pytest

from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.registry import running_registry
from weft.kernel import codes
from weft.kernel.codes import Code, Coded
from weft.protocol.check_outputs import with_exposure

ERRORS = [
    ("GET /v1/no-such-path", None, MANAGEMENT, Coded(Code.UNKNOWN_ENDPOINT)),
    ("GET /v1/config/no-such-kind", None, MANAGEMENT, Coded(Code.UNKNOWN_KIND)),
    ("GET /v1/config/rate-limit", None, MANAGEMENT, Coded(Code.UNKNOWN_KIND)),
    ("GET /v1/peering/west", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("DELETE /v1/acl/token/00000000-0000-4000-8000-00000000000a", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("GET /v1/acl/token/00000000-0000-4000-8000-00000000000a", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("PUT /v1/agent/check/pass/none", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("PUT /v1/agent/check/deregister/none", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("PUT /v1/agent/service/deregister/none", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("PUT /v1/agent/service/maintenance/none?enable=true", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("GET /v1/agent/health/service/id/none", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("GET /v1/agent/health/service/name/none?format=text", None, MANAGEMENT, Coded(Code.NOT_FOUND)),
    ("POST /v1/peering/token", {"PeerName": "West!"}, MANAGEMENT, Coded(Code.INVALID_PEER_NAME)),
    ("POST /v1/acl/logout", None, "no-such-token", Coded(Code.TOKEN_UNKNOWN)),
    ("PUT /v1/kv/caf%C3%A9", b"", "", Coded(Code.PERMISSION_DENIED, {"name": "café"})),
    ("PUT /v1/config", b"{", MANAGEMENT, Coded(Code.OTHER)),
    ("PUT /v1/txn", [{"KV": {"Verb": "get", "Key": "missing"}}], MANAGEMENT, Coded(Code.OTHER)),
]


async def test_error_has_its_code():
    async with guarded_registry() as registry:
        for line, body, token, coded in ERRORS:
            _, headers, _ = await registry.client.call(*line.split(), body, X_Consul_Token=token)
            assert codes.from_headers(headers) == coded, line
        _, headers, _ = await registry.client.call("GET", "/v1/status/leader")
        assert codes.HEADER not in headers


async def test_concurrent_bootstraps_give_one_token_and_403_to_the_others():
    async with running_registry(acl=AclSettings()) as client:
        answers = await asyncio.gather(*(client.call("PUT", "/v1/acl/bootstrap") for _ in range(4)))
        assert sorted(status for status, _, _ in answers) == [200, 403, 403, 403]


@pytest.mark.parametrize("path", ["/v1/agent/checks", "/v1/health/checks/web"])
async def test_check_has_its_code_and_can_be_sent_back(path):
    async with running_registry() as client:
        await client.register({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}})
        report = {"Status": "passing", "Output": with_exposure("it listens", ["0.0.0.0:80"])}
        await client.put("/v1/agent/check/update/service:web", report)
        found = await client.get(path)
        check = found["service:web"] if isinstance(found, dict) else found[0]
        assert (check["Code"], check["Facts"]) == ("exposed", {"addresses": ["0.0.0.0:80"]})
        copy = check | {"Node": "outside", "ServiceID": "", "ServiceName": ""}
        await client.put("/v1/catalog/register", {"Node": "outside", "Address": "10.0.0.9", "Check": copy})
