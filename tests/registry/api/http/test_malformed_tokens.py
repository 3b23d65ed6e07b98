"""Tokens that no secret can be: refused like unknown ones, on every way in, and no fault of the server."""

import asyncio

import pytest

from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.registry import running_registry

GIVEN = {
    "header": (b"/v1/acl/tokens", b"X-Consul-Token: \xff\xfe\r\n"),
    "bearer": (b"/v1/acl/tokens", b"Authorization: Bearer \xff\xfe\r\n"),
    "query": (b"/v1/acl/tokens?token=a%0d%0ab", b""),
    "surrogate": (b"/v1/acl/tokens?token=%ed%a0%80%ff", b""),
}


async def test_malformed_tokens_get_acl_not_found(capsys: pytest.CaptureFixture[str]) -> None:
    acl = AclSettings(management=ManagementToken("0e8a1e0b-7a4f-4c3b-9d6e-1f2a3b4c5d6e"))
    async with running_registry(acl=acl) as client:
        host, _, port = client.registry.http.partition(":")
        for name, (path, header) in GIVEN.items():
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(
                b"GET %s HTTP/1.1\r\nHost: %s\r\n%sConnection: close\r\n\r\n" % (path, host.encode(), header)
            )
            answer = await reader.read()
            writer.close()
            assert answer.startswith(b"HTTP/1.1 403 "), (name, answer)
            assert answer.endswith(b"ACL not found"), (name, answer)
    assert "Traceback" not in capsys.readouterr().out
