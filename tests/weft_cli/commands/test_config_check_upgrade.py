"""`weft config check-upgrade`, against the answers of a mesh that runs the previous release."""

import json

import pytest

from registry.config_entries.kinds import KINDS
from weft.protocol.features import SIDECAR_FEATURES
from weft.protocol.releases import too_old
from weft_cli.client.api import ApiClient, ApiError
from weft_cli.program import run

MEMBERS = "/v1/agent/members"
NODES = "/v1/catalog/nodes"
PROXIES = "/v1/mesh/proxies"
CHECKS = "/v1/health/state/any"
PEERINGS = "/v1/peerings"
PREVIOUS = "0.5.0.dev0"


def member(name, role, build=PREVIOUS):
    return {"Name": name, "Addr": "10.0.0.1", "Tags": {"role": role, "build": build}}


def node(name, version):
    return {"Node": name, "Meta": {"weft-version": version}}


def proxies(*rows, silent=()):
    base = {"Instance": "dc1/vm1/web-1", "State": "synced", "DataPlane": "weft", "Version": PREVIOUS}
    base["Features"] = sorted(SIDECAR_FEATURES)
    return {"Proxies": [base | row for row in rows], "Silent": silent}


def check(service_id, status):
    return {"Node": "vm1", "ServiceID": service_id, "Status": status}


def peer(state, **link):
    return [{"Name": "west", "State": state, "Link": {"LastError": "", **link}}]


HEALTHY = {
    MEMBERS: [member("s1", "consul"), member("vm1", "node")],
    NODES: [{"Node": "s1", "Meta": None}, node("vm1", PREVIOUS)],
    PROXIES: proxies({}),
    CHECKS: [check("", "passing"), check("web-1", "passing")],
    PEERINGS: [],
    **{f"/v1/config/{kind}": [] for kind in KINDS},
    "/v1/mesh/entries": [],
    "/v1/mesh/changes": [],
    "/v1/catalog/services": {},
    "/v1/connect/intentions": [],
    "/v1/acl/policies": [],
    "/v1/acl/tokens": [],
    "/v1/acl/auth-methods": [],
    "/v1/acl/binding-rules": [],
}
ABSENT = proxies({"State": "absent", "DataPlane": "", "Version": ""})


@pytest.fixture
def check_upgrade(monkeypatch, capsys):
    def command(changes, *flags):
        def answer(_api, path, **_query):
            if isinstance(found := (HEALTHY | changes)[path], ApiError):
                raise found
            return found

        monkeypatch.setattr(ApiClient, "get", answer)
        return run(["config", "check-upgrade", *flags]), capsys.readouterr().out.splitlines()

    return command


@pytest.mark.parametrize(
    ("changes", "line"),
    [
        ({NODES: [node("vm1", "0.4.0.dev0")]}, too_old("agent vm1", "0.4.0.dev0")),
        ({NODES: [{"Node": "vm1", "Meta": {}}]}, too_old("agent vm1")),
        ({NODES: [*HEALTHY[NODES], node("unjoined", "0.3.0")]}, too_old("agent unjoined", "0.3.0")),
        ({PROXIES: proxies({"Version": "0.4.0"})}, too_old("proxy dc1/vm1/web-1", "0.4.0")),
        ({PEERINGS: peer("FAILING", Version="0.4.0")}, too_old("peer west", "0.4.0")),
        ({MEMBERS: [member("(unknown)", "consul")]}, "the server at 10.0.0.1 has not registered"),
        ({PROXIES: proxies(silent=["s2"])}, "cannot check the proxies at server s2"),
        ({PROXIES: ABSENT}, "cannot check proxy dc1/vm1/web-1"),
        ({PEERINGS: peer("FAILING", LastError="no answer")}, "cannot check peer west: no answer"),
        ({PEERINGS: ApiError(403, "Permission denied")}, "cannot check the peers"),
    ],
)
def test_what_is_too_old_or_cannot_be_checked_fails_with_one_line(check_upgrade, changes, line):
    code, (printed,) = check_upgrade(changes)
    assert code == 1
    assert printed.startswith(line)


@pytest.mark.parametrize(
    ("changes", "note"),
    [
        ({}, ""),
        ({PROXIES: proxies({"DataPlane": "envoy", "Version": "0.1.0"})}, ""),
        ({PEERINGS: peer("PENDING")}, ""),
        ({PEERINGS: peer("ACTIVE", Version="0.6.0")}, ""),
        ({PEERINGS: peer("ACTIVE")}, "`weft members` in that cluster"),
        ({NODES: []}, "agent vm1 is not connected"),
        ({PROXIES: ABSENT, CHECKS: []}, "proxy dc1/vm1/web-1 is not connected"),
        ({PROXIES: ABSENT, CHECKS: [*HEALTHY[CHECKS], check("web-1-sidecar-proxy", "critical")]}, "web-1"),
        ({PROXIES: ABSENT, CHECKS: [check("", "critical"), check("web-1", "passing")]}, "web-1"),
    ],
)
def test_ordinary_mesh_passes_with_a_note_on_what_it_cannot_tell(check_upgrade, changes, note):
    code, (verdict, *notes) = check_upgrade(changes)
    assert code == 0
    assert verdict.startswith("Found nothing")
    assert [line.startswith("note: ") and note in line for line in notes] == [True] * bool(note)


def test_too_old_server_ends_the_check_and_says_so(check_upgrade):
    code, (server, rest) = check_upgrade({MEMBERS: [member("s1", "consul", "0.4.0")], NODES: None})
    assert (code, server) == (1, too_old("server s1", "0.4.0"))
    assert rest.startswith("cannot check anything else")


def test_json_lists_findings_and_notes(check_upgrade):
    code, lines = check_upgrade({NODES: [node("vm1", "0.4.0")], PEERINGS: peer("ACTIVE")}, "--format", "json")
    agent, note = json.loads("".join(lines))
    assert code == 1
    assert agent == {"Kind": "agent", "Name": "vm1", "Text": too_old("agent vm1", "0.4.0"), "Blocks": True}
    assert (note["Kind"], note["Blocks"]) == ("peer", False)


def change(number, cause, **more):
    entries = [{"Kind": "service-intentions", "Name": "orders"}]
    return {
        "Number": number,
        "Cause": cause,
        "Undoes": 0,
        "Watch": None,
        "Count": 1,
        "Entries": entries,
    } | more


@pytest.mark.parametrize(
    ("history", "is_named"),
    [
        ([change(2, "write"), change(1, "apply")], True),
        ([change(2, "apply"), change(1, "write")], False),
        (
            [
                change(3, "undo", Undoes=2),
                change(2, "apply", Watch={"Outcome": "undone"}),
                change(1, "apply"),
            ],
            False,
        ),
    ],
)
def test_entry_that_was_changed_after_its_apply_is_a_note(check_upgrade, history, is_named):
    code, lines = check_upgrade({"/v1/mesh/changes": history})
    assert (code, "change 2 has altered service-intentions/orders" in lines[-1]) == (0, is_named)


def test_stored_entry_without_effect_is_a_note(check_upgrade):
    router = {"Kind": "service-router", "Name": "a", "Routes": [{"Destination": {"PerTryTimeout": "1s"}}]}
    source = {"Name": "web", "Permissions": [{"Action": "deny", "Port": "admn"}]}
    intentions = {"Kind": "service-intentions", "Name": "a", "Sources": [source]}
    misspelt = intentions | {"Field": "Sources[0].Permissions[0]", "Text": "no port admn"}
    code, lines = check_upgrade({"/v1/mesh/entries": [router, intentions], "/v1/mesh/ignored": [misspelt]})
    assert code == 0 and "PerTryTimeout: has no effect" in lines[1] and "no port admn" in lines[2]


def test_registration_that_would_be_refused_blocks_the_upgrade(check_upgrade):
    row = {"Node": "vm1", "ServiceID": "p-1", "ServiceProxy": {"Config": {"max_inbound_connections": 5}}}
    code, lines = check_upgrade({"/v1/catalog/services": {"p": []}, "/v1/catalog/service/p": [row]})
    assert code == 1 and "vm1/p-1 will be refused" in lines[0]


def test_instances_of_a_service_are_read_once(monkeypatch):
    answers = HEALTHY | {"/v1/catalog/services": {"p": []}, "/v1/catalog/service/p": []}
    asked = []
    monkeypatch.setattr(ApiClient, "get", lambda _api, path, **_query: asked.append(path) or answers[path])
    assert run(["config", "check-upgrade"]) == 0
    assert asked.count("/v1/catalog/service/p") == 1
