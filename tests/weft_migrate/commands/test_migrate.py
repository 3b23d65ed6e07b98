"""`weft migrate`, against running registries."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.other_programs.consul import Side, flags
from tests.support.processes import Processes, free_port
from tests.support.protocols.text_encodings import every_spelling, saved
from tests.support.refusals import id_in
from weft_cli.program import run
from weft_migrate.apply import _save_plan
from weft_migrate.registries import Registry
from weft_migrate.report import build_report
from weft_migrate.translators.consul.translate import Dump, translate
from weft_migrate.translators.plan import Key, Plan, Target
from weft_migrate.translators.validation import normalize_entry

SAMPLES = Path(__file__).parents[2] / "samples" / "migration"


@pytest.fixture(scope="module")
def sides(tmp_path_factory):
    folder = tmp_path_factory.mktemp("migrate")
    with Processes(folder) as processes:
        yield Side(processes, folder, "consul"), Side(processes, folder, "weft")


@pytest.fixture
def migrate(sides, capsys):
    def call(source, *words, code=0):
        addresses = flags(*sides)[0 if source in ("consul", "bridge") else 2 :]
        result, told = run(["migrate", source, *addresses, *map(str, words)]), capsys.readouterr()
        assert result == code, told.out + told.err
        return told.out + told.err

    return call


@pytest.fixture
def stored(sides):
    return lambda name: normalize_entry(sides[1].api.get(f"/v1/config/{name}"))


def test_app_mesh_migration_is_idempotent(sides, migrate, stored, tmp_path):
    words = "appmesh", SAMPLES / "appmesh.yaml", "--no-redirect", "--out", tmp_path
    assert "service-router/stock.local" in migrate(*words)
    assert "Missing in Weft" in migrate(*words, "--check", code=1)
    migrate(*words, "--apply")
    before = sides[1].api.get("/v1/config/service-router")
    assert "Items written: 0." in migrate(*words, "--apply")
    assert sides[1].api.get("/v1/config/service-router") == before
    migrate(*words, "--check")

    cart = json.loads((tmp_path / "services/cart.json").read_text())["Service"]
    upstream = {"DestinationName": "stock.local", "LocalBindAddress": "127.0.0.12", "LocalBindPort": 80}
    assert cart.pop("Check") == {"HTTP": "http://127.0.0.1:8080/ping", "Interval": "10s"}
    assert cart == {
        "Name": "cart",
        "Port": 8080,
        "Connect": {"SidecarService": {"Proxy": {"Upstreams": [upstream]}}},
    }
    cart["Connect"]["SidecarService"]["Port"] = free_port()
    sides[1].put(
        "agent/service/register",
        cart | {"Check": {"HTTP": f"http://{sides[1].address}/ping", "Interval": "10s"}},
    )
    assert stored("service-splitter/stock.local.r1")["Splits"] == [
        {"Weight": 90, "Service": "stock-a"},
        {"Weight": 10, "Service": "stock-b"},
    ]
    to = {"Service": "stock.local.r1", "RequestTimeout": "15s", "NumRetries": 2, "RetryOnStatusCodes": [503]}
    to["RetryOn"] = ["connect-failure", "refused-stream", "reset", "unavailable"]
    to["RetryBodyBytes"] = 2**20
    assert stored("service-router/stock.local")["Routes"] == [
        {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": to}
    ]
    assert stored("service-defaults/cart")["UpstreamConfig"]["Overrides"] == [
        {"Name": "stock-a", "PassiveHealthCheck": {"Consecutive5xx": 5}}
    ]
    actions = {it["Name"]: it["Action"] for it in stored("service-intentions/stock-b")["Sources"]}
    assert actions == {"cart": "allow", "edge": "allow", "*": "deny"}
    conditions = sides[1].api.get("/v1/config/http-route/edge.stock")["Status"]["Conditions"]
    assert {it["Status"] for it in conditions} == {"True"}


def test_istio_migration_writes_nothing_without_explicit_confirmation(sides, migrate, stored):
    words = "istio", SAMPLES / "istio.yaml", "--apply"
    accept = id_in(migrate(*words, code=2))
    assert accept == id_in(migrate(*words[:-1])), "a plan prints the same id"
    assert not sides[1].api.get("/v1/config/jwt-provider")
    migrate(*words, "--accept", accept)
    assert stored("service-resolver/reviews")["Subsets"] == {"v2": {"Filter": "Service.Meta.version == v2"}}
    assert stored("service-router/reviews")["Routes"] == [
        {
            "Match": {"HTTP": {"Header": [{"Name": "x-user", "Exact": "eva"}]}},
            "Destination": {"ServiceSubset": "v2"},
        },
        {"Destination": {"Service": "no-route"}},
    ]
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    assert stored("service-intentions/reviews")["Sources"] == [
        {"Name": "web", "Permissions": permissions},
        {"Name": "*", "Action": "deny"},
    ]
    provider = stored("jwt-provider/corp")
    assert provider["Issuer"] == "https://id.example"
    assert provider["JSONWebKeySet"] == {"Remote": {"URI": "https://id.example/jwks"}}


def test_migrating_consul_entry_drops_only_envoy_extensions(sides, stored):
    key, plain = (
        Key("service-defaults", "api"),
        {"Kind": "service-defaults", "Name": "api", "Protocol": "http"},
    )
    rows = {key: plain | {"EnvoyExtensions": [{"Name": "builtin/lua"}]}}
    plan = translate(Dump(Target(), datetime.now(UTC), [key.kind], rows), Target())
    sides[1].put("config", plan.items[key])
    assert stored(key) == normalize_entry(plain)
    assert [it[:3] for it in plan.notes] == [("wider", "service-defaults/api", "EnvoyExtensions[0]")]


def test_acls_and_queries_migrate_without_printing_secrets(sides, migrate, tmp_path):
    consul, weft = sides
    policy = consul.put("acl/policy", {"Name": "team", "Rules": 'service_prefix "" { policy = "read" }'})
    links = [{"Name": "team"}]
    consul.put("acl/role", {"Name": "team", "Policies": links})
    consul.put("acl/token/00000000-0000-0000-0000-000000000002", {"Policies": links})
    token = consul.put("acl/token", {"Roles": links, "ExpirationTTL": "1h"})
    query = {"Name": "near", "Service": {"Service": "db", "OnlyPassing": True}}
    consul.api.call("POST", "/v1/query", None, query)
    words = "consul", "--only=acl", "--only=queries", "--out", tmp_path
    said = migrate(*words) + migrate(*words, "--apply", "--format=json")
    assert token["SecretID"] not in said + "".join(it.read_text() for it in tmp_path.rglob("*.json"))
    assert (
        weft.api.with_token(token["SecretID"]).get("/v1/acl/token/self")["AccessorID"] == token["AccessorID"]
    )
    assert "consul" in weft.api.with_token("").get("/v1/catalog/services")
    assert weft.api.get("/v1/query/near/execute")["Service"] == "db"
    assert "Items written: 0." in migrate(*words, "--apply")

    consul.put(f"acl/policy/{policy['ID']}", {"Name": "team", "Rules": 'operator = "read"'})
    consul.api.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    said = migrate(*words, "--apply", "--accept", id_in(migrate(*words, "--apply", "--replace", code=2)))
    assert "policy/team (Rules)" in said
    assert token["AccessorID"] in said.partition("Only in Weft")[2]


def test_kv_migration_preserves_bytes_and_overwrites_only_with_replace_flag(sides, migrate):
    consul, weft = sides
    for key, value in {"dir/": b"", "a b/ü?#%": bytes(range(256)), "big": b"x" * 400_000}.items():
        consul.api.call("PUT", f"/v1/kv/{key}", {"flags": 2**64 - 1}, raw=value)
    words = "consul", "--only=kv"
    migrate(*words, "--apply")
    theirs, ours = (
        [(it["Key"], it["Flags"], it["Value"]) for it in side.api.get("/v1/kv/", recurse="")]
        for side in sides
    )
    assert ours == theirs
    weft.api.call("PUT", "/v1/kv/big", raw=b"newer")
    (balance,) = json.loads(migrate(*words, "--check", "--format=json", code=1))["Balances"]
    assert balance["Planned"] == balance["Stored"] == 3
    assert balance["PlannedHash"] != balance["StoredHash"]
    assert "needs --replace" in migrate(*words, "--apply", code=2)
    assert "Items written: 1." in migrate(*words, "--apply", "--replace")


def test_migrated_definition_files_keep_their_checks(migrate, tmp_path):
    text = 'service { name="db" port=5432 token="hush" check { ttl="9s" } connect { sidecar_service {} } }'
    words = "consul", "--only=services", "--definitions", saved(tmp_path / "db.hcl", text), "--out", tmp_path
    migrate(*words)
    file = tmp_path / "services/db.json"
    assert json.loads(file.read_text())["Service"] == {
        "Name": "db",
        "Port": 5432,
        "Check": {"ttl": "9s"},
        "Connect": {"SidecarService": {"Proxy": {}}},
    }
    file.write_text("edited")
    assert "pass --replace" in migrate(*words, code=2)
    assert file.read_text() == "edited"


TWICE = ", ".join(f'{{ destination_name = "a" local_bind_port = {it} }}' for it in (8, 9))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('name = "db" port = 70000', "Invalid Port"),
        ('name = "consul"', "reserved for servers"),
        ('name = "a b" connect { sidecar_service {} }', "letters, digits"),
        ('name = "db" connect { sidecar_service { proxy { config { protocol = "x" } } } }', "not supported"),
        (
            f'name = "db" connect {{ sidecar_service {{ proxy {{ upstreams = [{TWICE}] }} }} }}',
            "declared twice",
        ),
    ],
)
def test_invalid_service_definition_is_skipped_and_reported(migrate, tmp_path, text, problem):
    file = saved(tmp_path / "db.hcl", f"service {{ {text} }}")
    found = json.loads(migrate("consul", "--only=services", "--definitions", file, "--format=json"))
    assert not found["Definitions"]
    assert [(it["Read"], it["LeftOut"]) for it in found["Read"]] == [(1, 1)]
    assert problem in found["Notes"][0]["Text"]


def test_external_service_migration_is_idempotent(sides, migrate):
    service = {"Service": "rds", "Port": 5432, "Tags": ["a"], "Meta": {"empty": ""}}
    check = {"Name": "ping", "Status": "passing", "ServiceID": "rds"}
    sides[0].put(
        "catalog/register", {"Node": "aws", "Address": "db.example", "Service": service, "Check": check}
    )
    assert "Items written: 1. Weft matches" in migrate("consul", "--only=services", "--apply")
    assert "Items written: 0." in migrate("consul", "--only=services", "--apply")
    (found,) = sides[1].api.get("/v1/health/service/rds", passing="")
    assert (found["Node"]["Address"], found["Service"]["Port"]) == ("db.example", 5432)
    sides[0].put("catalog/deregister", {"Node": "aws"})


def test_wrong_address_or_token_gives_specific_error(sides, migrate, tmp_path):
    weft = sides[1]
    assert "the same registry" in migrate("consul", *flags(weft, weft), code=2)
    assert "--consul-addr" in migrate("consul", f"--consul-addr=127.0.0.1:{free_port()}", code=1)
    weak = saved(tmp_path / "token", sides[0].put("acl/token", {"Description": "weak"})["SecretID"])
    assert "--consul-token-file" in migrate("consul", "--consul-token-file", weak, code=1)


def test_migrate_bridge_writes_nothing_without_explicit_confirmation(sides, migrate):
    assert "Wider access" in migrate("bridge")
    assert "nothing was written" in migrate("bridge", "--apply", code=2)
    assert all("mesh-bridge" not in it.api.get("/v1/agent/services") for it in sides)


@every_spelling
@pytest.mark.parametrize("source", ["appmesh", "istio"])
def test_plan_is_same_for_every_file_encoding(migrate, tmp_path, spell, source):
    sample = SAMPLES / f"{source}.yaml"
    saved(tmp_path / "export.YML", spell(sample.read_text()))
    assert migrate(source, tmp_path, "--offline", "--format=json") == migrate(
        source, sample, "--offline", "--format=json"
    )


def test_malicious_hosts_cannot_escape_output_dir_or_inject_aliases(tmp_path, capsys):
    hosts = ["good.example", "a.example=bank\nb.example", "../../../c.example", "d.example bank.example"]
    spec = {"location": "MESH_INTERNAL", "hosts": hosts, "ports": [{"number": 80, "protocol": "HTTP"}]}
    entry = {"apiVersion": "networking.istio.io/v1", "kind": "ServiceEntry", "metadata": {"name": "e"}}
    (tmp_path / "in.json").write_text(json.dumps(entry | {"spec": spec}))
    out = tmp_path / "a/b/out"
    assert run(["migrate", "istio", str(tmp_path / "in.json"), "--offline", "--out", str(out)]) == 0
    assert (out / "aliases.txt").read_text() == "good.example=good.example\n"
    assert "It gets no alias" in capsys.readouterr().out
    assert [it.name for it in tmp_path.rglob("*.*") if out not in it.parents] == ["in.json"]


def test_path_traversal_in_item_name_cannot_escape_output_dir(tmp_path):
    plan = Plan(Target(), items={Key("query", "../../../a"): {"Kind": "any"}})
    _save_plan(tmp_path / "out", plan, build_report(plan, {}), may_replace=False)
    assert [it.name for it in (tmp_path / "out/config/query").iterdir()] == ["%2E.%2F..%2F..%2Fa.json"]


@pytest.mark.parametrize(("action", "allows"), [("audit", True), ("deny", False)])
def test_a_default_intention_entry_overrides_the_servers_flag(sides, action, allows):
    weft = sides[1]
    weft.put("config", {"Kind": "default-intention", "Name": "*", "Action": action})
    try:
        assert Registry(weft.api, "Weft").settings.allows_calls == allows
    finally:
        weft.api.call("DELETE", "/v1/config/default-intention/*")
