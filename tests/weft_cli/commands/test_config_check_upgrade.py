"""`weft config check-upgrade`, against the answers of a mesh that runs the previous release."""

import json

import pytest

from weft.api_client.client import ApiClient, ApiError
from weft.protocol.releases import PREVIOUS_RELEASE, THIS_RELEASE, too_old
from weft_cli.program import run

MEMBERS = "/v1/agent/members"
NODES = "/v1/catalog/nodes"
PROXIES = "/v1/mesh/proxies"
CHECKS = "/v1/health/state/any"
PEERINGS = "/v1/peerings"
METHODS = "/v1/acl/auth-methods"
PREVIOUS = f"{PREVIOUS_RELEASE}.dev0"


def member(name, role, build=PREVIOUS):
    return {"Name": name, "Addr": "10.0.0.1", "Tags": {"role": role, "build": build}}


def node(name, version):
    return {"Node": name, "Meta": {"weft-version": version}}


def proxies(*rows, silent=()):
    base = {"Instance": "dc1/vm1/web-1", "State": "synced", "DataPlane": "weft", "Version": PREVIOUS}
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
    "/v1/mesh/entries": [],
    "/v1/catalog/services": {},
    METHODS: [],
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
        ({PEERINGS: peer("ACTIVE")}, too_old("peer west")),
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
        ({PEERINGS: peer("ACTIVE", Version=PREVIOUS)}, ""),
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
    code, lines = check_upgrade(
        {NODES: [node("vm1", "0.4.0")], PROXIES: ABSENT, CHECKS: []}, "--format", "json"
    )
    agent, note = json.loads("".join(lines))
    assert code == 1
    assert agent == {"Kind": "agent", "Name": "vm1", "Text": too_old("agent vm1", "0.4.0"), "Blocks": True}
    assert (note["Kind"], note["Blocks"]) == ("proxy", False)


def test_auth_method_with_keys_over_plain_http_gets_a_note(check_upgrade):
    urls = {"nomad": "http://localhost:4646/keys", "corp": "https://idp.example/keys"}
    methods = {f"/v1/acl/auth-method/{name}": {"Config": {"jwksUrl": url}} for name, url in urls.items()}
    code, (_, note) = check_upgrade({METHODS: [{"Name": name} for name in urls], **methods})
    assert code == 0 and note.startswith("note: auth method nomad gets its keys from http://localhost:4646")
    assert check_upgrade({METHODS: ApiError(401, "ACL support disabled")})[0] == 0


def crossing(routing, *intentions, **proxy):
    """web calls orders, which leads into west. No intention allows it outright."""
    return {
        "/v1/mesh/entries": [{"Kind": "service-resolver", "Name": "orders", **routing}],
        PROXIES: proxies({"Service": "web", **proxy}),
        "/v1/mesh/proxy/web": {"Crossings": {"orders": [], "orders@west": []}},
        "/v1/connect/intentions/check": {"Allowed": False},
        "/v1/connect/intentions/match": {"web": [{"DestinationName": "orders", **it} for it in intentions]},
    }


def publishing(*services, **filters):
    rules = [{"Filters": filters}, *({"Services": [{"Name": name}]} for name in services)]
    route = {"Kind": "http-route", "Name": "site", "Parents": [{"Name": "edge"}], "Rules": rules}
    return {
        "/v1/mesh/entries": [
            route,
            {"Kind": "service-resolver", "Name": "blog", "Redirect": {"Service": "shop"}},
        ]
    }


FAILOVER = {"Failover": {"*": {"Targets": [{"Peer": "west"}]}}}
PERMITS = {"Permissions": [{"Action": "allow"}]}
HIDING = {"DirectResponse": {"StatusCode": 404}}
EXTENDED = {"Node": "vm1", "ServiceID": "a", "ServiceProxy": {"EnvoyExtensions": [{"Name": "x"}]}}


@pytest.mark.parametrize(
    ("changes", "code", "words"),
    [
        (crossing(FAILOVER), 1, "web will no longer reach orders@west by way of orders, which the default"),
        (crossing(FAILOVER) | {"/v1/connect/intentions/check": {"Allowed": True}}, 0, ""),
        (crossing(FAILOVER, {"Action": "deny"}), 0, ""),
        (crossing({"Redirect": {"Peer": "west"}}), 0, ""),
        (crossing(FAILOVER, PERMITS), 1, "its proxies cannot check permissions"),
        (crossing(FAILOVER, PERMITS, Version=THIS_RELEASE), 0, "note: the permissions of web => orders"),
        (crossing(FAILOVER, {"Permissions": [{"JWT": {"Providers": []}}]}), 1, "a permission has a JWT"),
        (publishing("blog", "shop", **HIDING), 1, "what blog routes to a hidden path of shop"),
        (publishing("blog", "wiki", **HIDING), 0, ""),
        (publishing("shop", ExtAuthz={"Service": "auth"}), 0, "note: under http-route/site, a POST"),
        (publishing("shop", ExtAuthz={"Service": "auth", "PathPrefix": "/check"}), 0, ""),
        (
            {"/v1/catalog/services": {"a": []}, "/v1/catalog/service/a": [EXTENDED]},
            1,
            "registration like vm1/a",
        ),
    ],
)
def test_names_what_will_be_refused_after_the_upgrade(check_upgrade, changes, code, words):
    result, lines = check_upgrade(changes)
    findings = [line for line in lines if not line.startswith("Found nothing")]
    assert (result, [words in line for line in findings]) == (code, [True] if words else [])


def test_open_port_is_a_note(check_upgrade):
    exposed = check("web-1", "passing") | {"Code": "exposed", "Facts": {"addresses": ["0.0.0.0:80"]}}
    code, lines = check_upgrade({CHECKS: [exposed]})
    assert code == 0 and lines[-1].startswith("note: vm1/web-1 listens on 0.0.0.0:80.")
