"""Methods without a rule are not served. What each says to whom is in tests/registry/access/test_grpc.py."""

import pytest

from registry.processes.settings import AclSettings
from registry.rpc.permission import RULES
from tests.registry.rpc.callers import REGISTER, call, callers
from tests.support.control_plane.grpc_calls import METHODS, Code
from tests.support.control_plane.registry import running_registry


def test_every_method_has_permission_rule() -> None:
    assert len(METHODS) >= 7
    here = {path for path, it in METHODS.items() if it.containing_service.file.package.startswith("weft.")}
    assert here == set(RULES), "say in registry/rpc/permission.py what the method asks of its caller"


async def test_method_without_permission_rule_is_unimplemented(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_registry(acl=AclSettings()) as client:
        who = await callers(client)
        monkeypatch.delitem(RULES, REGISTER)
        assert (await call(client, REGISTER, ("x-consul-token", who.write)))[0] is Code.UNIMPLEMENTED
