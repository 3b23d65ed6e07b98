"""A misspelt service gets a warning with a near name, and the command's result stays."""

import shlex

import pytest

from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import running_registry
from tests.support.real_processes.dev_mesh import in_thread
from weft_cli.program import run

ORDERS = {"Name": "orders", "Port": 1, "Connect": {"SidecarService": {}}}
WARNING = "warning: no service {} is registered; did you mean orders?"


@pytest.mark.parametrize(
    ("words", "misspelt"),
    [
        ("graph ordres", "ordres"),
        ("graph Orders --format svg", "Orders"),
        ("top order --once", "order"),
        ("top ordres --services --format json", "ordres"),
        ("tap orders --from ordres --for 1s", "ordres"),
        ("chaos start ordres --reset", "ordres"),
        ("chaos start orders --reset --from oders", "oders"),
        ("chaos start orders --reset --stop-if 'ordres p99 > 1s' --stop-if 'p99 >2s'", "ordres"),
        ("intention create --deny web odrers", "odrers"),
        ("graph orders", ""),
        ("top orders@west --once", ""),
    ],
)
async def test_commands_warn_of_misspelled_service(words, misspelt, capsys):
    async with running_registry() as client:
        await client.put("/v1/agent/service/register", ORDERS)
        assert await in_thread(run, [*shlex.split(words), "--http-addr", client.registry.http]) == 0
    warnings = [it for it in capsys.readouterr().err.splitlines() if it.startswith("warning:")]
    assert warnings == ([WARNING.format(misspelt)] if misspelt else [])


async def test_start_says_that_a_stop_condition_sees_no_calls(capsys):
    async with running_registry() as client:
        words = ["chaos", "start", "orders", "--reset", "--stop-if", "web p99>1s"]
        assert await in_thread(run, [*words, "--http-addr", client.registry.http]) == 0
    said = " ".join(capsys.readouterr().err.split())
    assert "'web p99>1s' protects nothing now" in said and "web got 0" in said


async def test_suggestions_omit_services_hidden_by_acls(capsys):
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        await client.call("PUT", "/v1/agent/service/register", ORDERS, X_Consul_Token=management)
        rules = 'service "ordres" { policy = "read" }'
        await make(client, management, "/v1/acl/policy", {"Name": "one", "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "one"}]})
        said = []
        for secret in (management, token["SecretID"]):
            words = ["graph", "ordres", "--http-addr", client.registry.http, "--token", secret]
            assert await in_thread(run, words) == 0
            said += [it for it in capsys.readouterr().err.splitlines() if "no service" in it]
    assert said == [
        WARNING.format("ordres"),
        "warning: no service ordres is registered that this token may read",
    ]
