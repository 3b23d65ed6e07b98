"""`weft plan`, `apply` and the history, against a real registry."""

import io
import json
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.control_plane.changes import intentions, router
from tests.support.protocols.text_encodings import SPELLINGS
from tests.support.real_processes.dev import running_dev
from tests.support.refusals import id_in
from tests.support.sources import PROJECT
from weft_cli.folders import files
from weft_cli.program import run

ROUTER = 'Kind = "service-router"\nName = "orders"\nRoutes {\n  Destination {\n    NumRetries = 2\n  }\n}\n'


@pytest.fixture(scope="module")
def dev():
    with running_dev() as running:
        yield running


@pytest.fixture
def weft(dev, tmp_path, monkeypatch, capsys):
    def typed(line, *more, code=0, accepts_drift=True):
        """The registry remembers what earlier tests have applied, so their clean-up counts as drift."""
        accepts_drift &= line.startswith(("plan ", "apply "))
        words = [*line.split(), *more, *(("--accept", "drift") if accepts_drift else ())]
        got = run(words)
        said = "".join(capsys.readouterr())
        if accepts_drift and got != code and "[unseen]" in said:
            got = run([*words, "--accept", id_in(said)])
            said = "".join(capsys.readouterr())
        assert got == code, said
        return said

    monkeypatch.setenv("WEFT_HTTP_ADDR", dev.http)
    monkeypatch.chdir(tmp_path)
    Path("mesh").mkdir()
    yield typed
    for entries in dev.ok("GET", "/v1/mesh/entries"), []:
        body = {"Entries": entries, "Owner": "test", "Prune": True, "Accept": ["drift", "takeover", "empty"]}
        body["Accept"].append(dev.ok("POST", "/v1/mesh/plan", body)["Accept"])
        dev.ok("PUT", "/v1/mesh/apply", body)


def test_config_change_can_be_planned_applied_and_undone(weft):
    Path("mesh/a.hcl").write_text(ROUTER)
    assert "+ Routes[0].Destination.NumRetries: 2" in weft("plan mesh", code=3)
    number = json.loads(weft("apply mesh --format json --note", "a\x1b[2J\nb"))["Number"]
    assert weft("plan mesh") == weft("apply mesh") == "No change: the registry has 1 entry as the files do.\n"
    for said in weft("config history service-router/orders"), weft(f"config diff {number}"):
        assert r"a\x1b[2J\nb" in said
    weft(f"config undo {number}")
    assert f"change {number + 1} has touched" in weft(f"apply mesh --since {number}", code=1)


def test_strict_apply_rejects_drift_unless_explicitly_accepted(weft, dev):
    Path("mesh/a.hcl").write_text(ROUTER)
    weft("apply mesh --owner git")
    dev.ok("PUT", "/v1/config?note=outage", router(NumRetries=0))
    for command in "plan", "apply":
        said = weft(f"{command} mesh --owner git --strict", code=1, accepts_drift=False)
        assert "mesh/a.hcl:1: " in said and "(outage) [drift]" in said and id_in(said)
    assert "Applied" in weft("apply mesh --owner git --strict --accept drift")


def test_plan_is_same_for_every_syntax_and_encoding(weft):
    plans = set()
    for text in (
        ROUTER,
        ROUTER.replace("NumRetries = 2", 'num_retries = "2"'),
        json.dumps(router(NumRetries=2.0)),
    ):
        for spell in SPELLINGS.values():
            Path("mesh/A.HCL").write_bytes(spell(text))
            plans.add(weft("plan mesh", code=3).partition("Notes")[0])
    assert len(plans) == 1


@pytest.mark.parametrize("command", ["apply mesh", "plan mesh --offline"])
@pytest.mark.parametrize(
    ("text", "words"),
    [
        (ROUTER.replace("2", "-2"), "mesh/b.hcl:5: Routes[0].Destination.NumRetries: must be from 0"),
        (ROUTER.replace("ies", "ys"), 'mesh/b.hcl:5: invalid config key "Routes[0].Destination.NumRetrys"'),
        (
            ROUTER.replace("NumRetries = 2", 'ServiceSubset = "v9"'),
            "b.hcl:5: Routes[0].Destination.ServiceSubset",
        ),
        (ROUTER.replace("2", "two"), "mesh/b.hcl is not valid HCL: line 5"),
        (ROUTER * 2, "mesh/b.hcl:8: Kind: is given twice"),
        ('{"Meta": {"a": "1",\n"a": "2"}}', "mesh/b.hcl:2: a: is given twice"),
        (ROUTER + "Routes { Destination { RequestTimeout = 5 } }", "mesh/b.hcl:8: Routes"),
        ('Kind = "service-resolver"\nName = "orders"', "mesh/b.hcl:2: Name: mesh/a.hcl has the same entry"),
        ("", "mesh/b.hcl:1: Kind: is missing"),
    ],
)
def test_invalid_config_error_includes_file_line_and_field(weft, dev, command, text, words):
    Path("mesh/a.hcl").write_text('Kind = "service-resolver"\nName = "orders"')
    Path("mesh/b.hcl").write_text(text)
    assert words in weft(command, code=2)
    assert dev.ok("GET", "/v1/mesh/entries") == []


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("apply mesh/a.yaml", 2),
        ("plan mesh/a.yaml --offline", 2),
        ("plan mesh --offline", 0),
        ("config write mesh/a.yaml", 2),
        ("services register mesh/a.yaml", 2),
    ],
)
def test_istio_file_gets_one_line_that_points_to_migrate(weft, command, code):
    Path("mesh/a.yaml").write_text("apiVersion: networking.istio.io/v1\nkind: VirtualService\n")
    (line,) = (line for line in weft(command, code=code).splitlines() if "is YAML" in line)
    assert "a.yaml" in line and "`weft migrate`" in line


@pytest.mark.parametrize(
    "text",
    [
        "Kind: service-router\nName: orders\n",
        "# orders\n---\nname: orders\nkind: 'service-router'\n",
        "{Kind: service-router, Name: orders}",
        "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceRouter\n",
        "apiVersion: v1\nitems:\n- apiVersion: networking.istio.io/v1\n  kind: VirtualService\n",
    ],
)
def test_entry_in_yaml_fails_strict_and_prevents_pruning(weft, dev, tmp_path, text):
    owner = f"--owner {tmp_path.name}"  # a new one, which has no drift from other tests
    Path("mesh/a.hcl").write_text(ROUTER)
    weft(f"apply mesh {owner}")
    Path("mesh/a.hcl").unlink()
    Path("mesh/b.hcl").write_text(ROUTER.replace("orders", "web"))
    for spell in SPELLINGS.values():
        Path("mesh/a.yaml").write_bytes(spell(text))
        for command in "plan --offline", "plan", "apply", f"apply {owner} --prune":
            assert "mesh/a.yaml: --strict refuses" in weft(f"{command} mesh --strict", code=2)
    assert [entry["Name"] for entry in dev.ok("GET", "/v1/mesh/entries")] == ["orders"]
    assert "--prune deletes nothing" in weft(f"apply mesh {owner} --prune")
    assert [entry["Name"] for entry in dev.ok("GET", "/v1/mesh/entries")] == ["orders", "web"]


@pytest.mark.parametrize("encoding", ["utf-32", "utf-16-le"])
def test_yaml_in_a_refused_encoding_fails_strict(weft, encoding):
    Path("mesh/a.yaml").write_text("Kind: service-router\nName: orders\n", encoding)
    assert "mesh/a.yaml: --strict refuses" in weft("plan mesh --offline --strict", code=2)


def test_unrelated_yaml_allows_strict_and_pruning(weft, dev):
    Path("mesh/a.hcl").write_text(ROUTER)
    Path("mesh/b.hcl").write_text(ROUTER.replace("orders", "web"))
    weft("apply mesh --owner ci")
    Path("mesh/a.hcl").unlink()
    Path("mesh/.gitlab-ci.yml").write_text("stages: [plan]\n")
    Path("mesh/compose.yaml").write_text("configs:\n  a:\n    content: |\n      Kind: service-router\n")
    Path("mesh/pod.yaml").write_bytes(b"kind: Pod\nmetadata:\n  labels:\n    sidecar.istio.io/inject: \xff\n")
    Path("mesh/gone.yaml").symlink_to("nowhere")
    said = weft("apply mesh --owner ci --strict --prune")
    assert "compose.yaml is skipped, because it ends in neither .hcl nor .json" in said
    assert [entry["Name"] for entry in dev.ok("GET", "/v1/mesh/entries")] == ["web"]


def test_plan_of_migration_output_points_to_its_config_folder(weft):
    weft("migrate istio --offline --out moved", str(PROJECT / "tests/samples/migration/istio.yaml"))
    said = weft("plan moved --offline", code=2)
    assert "pass moved/config," in said and "Kind" not in said
    assert "Valid" in weft("plan moved/config --offline")


@pytest.mark.parametrize("command", ["config write -", "kv import -"])
def test_error_calls_standard_input_by_name(weft, monkeypatch, command):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"Kind: service-router\n")))
    assert "weft: standard input is not valid " in weft(command, code=2)


def test_offline_plan_tolerates_reference_outside_folder(weft):
    Path("mesh/a.hcl").write_text(ROUTER.replace("NumRetries = 2", 'ServiceSubset = "v9"'))
    assert "mesh/a.hcl:5: " in weft("plan mesh --offline")
    weft("plan mesh", code=2)


def test_exported_config_gives_empty_plan_and_matching_files_are_not_rewritten(weft, dev):
    for it in (PROJECT / "examples/config").iterdir():
        if it.stem not in ("service-canary", "inline-certificate"):
            Path("mesh", it.name).write_text(it.read_text())
    weft("apply mesh")
    assert json.loads(weft("config export mesh --format json")) == {"Files": []}
    for name in ".hidden", "Case", "case":
        dev.ok("PUT", "/v1/config", router(name))
    dev.intention("*", "*", "deny")
    dev.intention("new", "orders", "allow")
    weft("config export copy")
    assert f"has {len(dev.ok('GET', '/v1/mesh/entries'))} entries" in weft("plan copy")
    assert "mesh/service-intentions.hcl has different content" in weft("config export mesh", code=1)
    weft("config export mesh --force")
    assert weft("plan mesh") == weft("plan copy")


@pytest.mark.parametrize(
    "text",
    [
        'kind = "service-intentions"\nname = "orders"\nsources { name = "jobs", action = "deny" } # not yet',
        json.dumps(intentions(jobs="deny") | {"Meta": {"applied": "not yet"}}),
    ],
)
def test_add_callers_extends_intention_file_without_overriding_existing_sources(weft, dev, text):
    (path := Path("mesh/a.hcl")).write_text(text)
    file, callers = files.read_folder(path)[0][0], intentions(web="allow", jobs="allow")["Sources"]
    assert files.add_callers(file, callers, all_new=True) is None
    path.write_text(files.add_callers(file, callers))
    assert "not yet" in path.read_text()
    weft("apply mesh")
    assert dev.ok("GET", "/v1/mesh/entries")[0]["Sources"] == intentions(jobs="deny", web="allow")["Sources"]


def test_plan_and_apply_refuse_drift_in_the_same_line(weft):
    Path("mesh/a.json").write_text(json.dumps(intentions("billing", web="allow")))
    weft("apply mesh")
    weft("intention create --deny --replace web billing")
    planned, applied = (
        weft(f"{verb} mesh", code=1, accepts_drift=False).splitlines()[-1] for verb in ("plan", "apply")
    )
    assert planned == applied and "service-intentions/billing" in applied and id_in(applied)
    weft("apply mesh --accept drift", code=1, accepts_drift=False)
    weft(f"plan mesh --accept {id_in(applied)}", code=3, accepts_drift=False)
    assert "Applied as change" in weft(f"apply mesh --accept {id_in(applied)}", accepts_drift=False)


def test_apply_with_prune_fails_if_folder_is_missing(weft):
    assert "failed to read mseh" in weft("apply mseh --owner git --prune", code=2)


def test_too_many_files_are_rejected_before_parsing(weft, monkeypatch):
    monkeypatch.setattr(files, "ENTRIES_MAX", 2)
    for name in "abc":
        Path(f"mesh/{name}.json").write_text("{")
    assert weft("plan mesh", code=2).startswith("weft: mesh has more than 2 entries")


def own_source(name, action):
    return {"Name": name, "Peer": "dc1", "Action": action}


def test_deny_that_names_own_cluster_is_put_into_force(weft, dev):
    entry = {"Kind": "service-intentions", "Name": "orders"}
    entry["Sources"] = [own_source("web", "allow"), own_source("*", "allow")]
    dev.ok("PUT", "/v1/config", entry)
    entry["Sources"].append(own_source("job", "deny"))
    Path("mesh/a.json").write_text(json.dumps(entry))
    assert weft("apply mesh").count("the peer dc1 is this cluster, and matches nothing here") == 2
    stored = dev.ok("GET", "/v1/config/service-intentions/orders")["Sources"]
    assert {it["Name"]: it.get("Peer") for it in stored} == {"job": None, "web": "dc1", "*": "dc1"}


def test_source_of_an_entry_shows_no_id_to_any_client(dev, weft):
    dev.ok("PUT", "/v1/config", intentions(web="allow"))
    with closing(HTTPConnection(dev.http)) as bare:  # it sends no User-Agent
        bare.request("GET", "/v1/config/service-intentions/orders?consistent")
        assert "LegacyID" not in json.load(bare.getresponse())["Sources"][0]
    assert "LegacyID" not in weft("config read service-intentions orders")
