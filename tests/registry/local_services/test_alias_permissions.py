"""An alias check looks at others by the rights of the token that it was registered with."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from registry.acl.authorizer import ALLOW_ALL, DENY_ALL, Authorizer
from registry.acl.caller import Caller
from registry.acl.rules import parse_rules
from registry.agent.sync.alias_permissions import AliasPermissions
from registry.agent.sync.tokens import TokenStore
from registry.catalog.acl_rules import WATCH_ACL
from registry.catalog.tables.checks import CHECKS, CRITICAL, PASSING, Check, CheckDefinition
from registry.errors import NoServers
from registry.identity.agent_tokens import key_for_check
from registry.identity.errors import TokenUnknown
from registry.local_services import alias
from registry.local_services.registrar import Registrar
from registry.processes.settings import AclSettings
from tests.registry.local_services.probing import becomes
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.catalog import MemoryCatalog, check, proxy, service
from tests.support.control_plane.registry import Client, running_registry

RULES = 'service "web" { policy = "write" } service "open" { policy = "read" }'


def follows(target: str, node: str = "") -> Check:
    definition = CheckDefinition(alias_service=target, alias_node=node)
    return Check("n1", "a", "a", service_id="web", type="alias", definition=definition, registered_by="t")


@pytest.mark.parametrize(
    ("target", "node", "says"),
    [
        ("open", "", "Aliased check open failing: full"),
        ("hidden", "", "Service hidden could not be found on node n1"),
        ("absent", "", "Service absent could not be found on node n1"),
        ("open", "n2", "Service open could not be found on node n2"),
        ("", "n2", "Node n2 could not be found"),
        ("", "n3", "Node n3 could not be found"),
    ],
)
def test_alias_check_target_hidden_by_acls_is_reported_as_missing(target: str, node: str, says: str) -> None:
    world, may = MemoryCatalog.set_up(), Authorizer([parse_rules(RULES)], default_allow=False)
    for on in ("n1", "n2"):
        for name in ("open", "hidden"):
            row = replace(check(name, name, "critical", on=on), output="full")
            world.register(service(name, on=on), row, on=on)
    found = alias.evaluate(world.state, follows(target, node), may)
    assert (found.outcome.status, found.outcome.output) == (CRITICAL, says)
    assert WATCH_ACL in found.keys, "another right is another verdict"


def test_alias_of_own_or_proxied_service_needs_no_permission() -> None:
    """By their names: the id that a proxy claims to stand for may be another service's."""
    world = MemoryCatalog.set_up()
    rows = [service("web"), service("p1", "payments"), proxy("web", "web"), proxy("p1", "web")]
    world.register(*rows)
    for claimed, status in (("web", PASSING), ("p1", CRITICAL)):
        row = replace(follows(claimed), service_id=f"{claimed}-sidecar-proxy")
        (bound,) = Registrar(Caller(DENY_ALL, "t"), is_from_here=True).restrict([row], (), world.state)
        assert bound.registered_by == ("" if claimed == "web" else "t")
        assert alias.evaluate(world.state, row, DENY_ALL).outcome.status == status


async def register(client: Client, token: str, path: str, body: object) -> None:
    status, _, answer = await client.call("PUT", f"/v1/agent/{path}/register", body, X_Consul_Token=token)
    assert status == 200, answer


async def test_server_runs_alias_check_with_registration_token_until_token_is_deleted() -> None:
    async with running_registry(acl=AclSettings(default_allow=True)) as client:
        management = await bootstrap(client)
        sidecar = 'service "web-sidecar-proxy" { policy = "write" }'
        rules = f'{RULES} {sidecar} service_prefix "" {{ policy = "deny" }}'
        await make(client, management, "/v1/acl/policy", {"Name": "p", "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "p"}]})
        passing = {"TTL": "1h", "Status": "passing"}
        for name in ("open", "hidden"):
            await register(client, management, "service", {"Name": name, "Check": passing})
        secret = token["SecretID"]
        web = {"Name": "web", "Connect": {"SidecarService": {"Port": 1}}}
        await register(client, secret, "service", web)
        await register(client, management, "service", web)  # or else it would end with the token
        for name in ("open", "hidden", "web"):
            row = {"Name": f"of-{name}", "ServiceID": "web", "AliasService": name, "Status": "warning"}
            await register(client, secret, "check", row)
        await becomes(client, "of-open", PASSING)
        await becomes(client, "of-hidden", CRITICAL)
        told = (await client.get("/v1/agent/checks"))["of-hidden"]["Output"]
        assert told == "Service hidden could not be found on node n1"
        await client.call("DELETE", f"/v1/acl/token/{token['AccessorID']}", X_Consul_Token=management)
        await becomes(client, "of-open", CRITICAL)
        checks = client.registry.log.view()[CHECKS]
        own = [checks.get((client.registry.node, it)) for it in ("of-web", "service:web-sidecar-proxy:2")]
        assert [row.registered_by for row in own if row] == ["", ""], "its own service is its own matter"


class Callers:
    """Knows two tokens, while it can be asked."""

    def __init__(self) -> None:
        self.known_by = {"of-web": Caller(ALLOW_ALL, "t"), "default": Caller(ALLOW_ALL, "d")}
        self.away = False

    async def refresh(self, _secret: str) -> None:
        pass

    def get_cached(self, secret: str) -> Any:
        if self.away:
            raise NoServers("No known Consul servers")
        if secret not in self.known_by:
            raise TokenUnknown("ACL not found")
        return type("Known", (), {"caller": self.known_by[secret]})


async def test_agent_runs_alias_check_with_stored_registration_token(tmp_path: Path) -> None:
    kept = TokenStore(tmp_path, {"default": "default"}, lambda: ("web", key_for_check("b")))
    callers: Any = Callers()
    rights = AliasPermissions(callers, kept.tokens_for_check)
    row = follows("open")
    assert await rights(replace(row, registered_by="")) is ALLOW_ALL, "of files, and of before"
    assert await rights(row) is DENY_ALL, "the agent's own token is another one"
    await kept.save_service_token("web", "of-web")
    assert await rights(row) is ALLOW_ALL
    assert await rights(replace(row, registered_by="other")) is DENY_ALL
    await kept.save_service_token(key_for_check("b"), "of-check")
    callers.known_by["of-check"] = Caller(ALLOW_ALL, "other")
    assert await rights(replace(row, id="b", registered_by="other")) is ALLOW_ALL
    del callers.known_by["of-web"]
    assert await rights(row) is DENY_ALL, "the token is gone"
    callers.away = True
    assert await rights(row) is None
