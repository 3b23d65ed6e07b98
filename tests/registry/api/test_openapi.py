"""The OpenAPI document is complete, valid and true. The plugin `api_contract` checks the answers."""

import re
import subprocess
import sys
import uuid
from collections import defaultdict
from contextlib import closing
from typing import TypedDict

import orjson
import pytest
import schemathesis

from registry.api.http.declare import Routes
from registry.api.http.permission import OPEN
from registry.api.openapi.document import common_texts, document
from registry.api.openapi.typed import answer_types, object_of
from registry.api.route_table import RouteTable
from registry.api.routes import ROUTES
from tests.registry.access.requests import requests
from tests.support.plugins.api_contract import (
    described,
    faults_of_answer,
    faults_of_request,
    operation_of,
    operations,
)
from tests.support.processes import free_port
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import TOKEN, LoopbackServers, Server, running_servers

PUBLIC = {key: it for key, it in operations().items() if not it.get("x-internal")}
RIGHT = re.compile(r"(?<!\w)(?!membership)(\w+):=?(read|list|write)")


def test_every_route_is_described():
    missing = [f"{it.method} {it.path}" for it in ROUTES if not operation_of(it.method, it.path, it.path)]
    assert not missing, "declare each with `Routes.add`; see docs/design/api.md"


def test_every_public_operation_documents_summary_permissions_and_schemas():
    for key, it in PUBLIC.items():
        assert it["x-rights"], f"{key}: its handler checks the token, so give it `Rights` or `Sees`"
        assert "200" in it["responses"], f"{key}: give the type of its answer as `200`"
        assert all(parameter["description"] for parameter in it["parameters"]), key
    summaries = [it["summary"] for it in PUBLIC.values()]
    assert all(summaries) and len(set(summaries)) == len(summaries)


def test_the_document_is_valid_openapi():
    schemathesis.openapi.from_dict(described()).validate()
    for kind, name in set(re.findall(r'"#/components/(\w+)/([^"]*)"', orjson.dumps(described()).decode())):
        assert name in described()["components"][kind], f"{name!r} is no type; see notation.py"
    assert len({it["operationId"] for it in operations().values()}) == len(operations())


def test_a_body_cannot_replace_an_answer_that_it_does_not_extend():
    class EventBody(TypedDict):
        Text: str

    routes = Routes("kv")

    @routes.add("PUT /v1/x", OPEN, None)
    async def write(call, body: EventBody):
        """Write."""

    with pytest.raises(AssertionError, match="two schemas are named Event"):
        document(tuple(routes))


def test_documented_permissions_match_access_matrix():
    table, proven = RouteTable(ROUTES), defaultdict(set)
    for ask in requests(defaultdict(lambda: "id"), "amber"):
        path = ask.path.partition("?")[0]
        key = operation_of(ask.method, table.route(ask.method, path)[0].path, path)
        proven[key] |= set(RIGHT.findall(ask.needs))
    stated = {
        key: set(RIGHT.findall(it["x-rights"].partition("The token sees")[0])) for key, it in PUBLIC.items()
    }
    assert {key: (it, proven[key]) for key, it in stated.items() if it != proven[key]} == {}


def test_requests_need_no_field_only_because_answers_always_have_it():
    schemas = described()["components"]["schemas"]
    sent, waiting = set(), [it.get("requestBody") for it in operations().values()]
    while waiting:
        names = set(re.findall(r"#/components/schemas/(\w+)", str(waiting.pop()))) - sent
        sent |= names
        waiting += (schemas[it] for it in names)
    unmarked = [
        kind.__name__
        for chapter in common_texts()["chapters"]
        for kind in answer_types(chapter)
        if kind.__name__ in sent and (always := set(object_of(kind, is_sent=False).get("required", ())))
        if len(always) > 1 and always <= set(schemas[kind.__name__].get("required", ()))
    ]
    assert not unmarked, "clients send these types: extend each by a `Body` type"


def test_released_operation_ids_are_stable():
    for it in ROUTES:
        path = re.sub(":(.*)", r"{\1}", it.path)
        released = f"{it.method.lower()}{it.path}".replace("/", "_").replace(":", "")
        assert operations()[f"{it.method} {path}"]["operationId"] == released


async def test_server_serves_openapi_document(client):
    served = await client.get("/v1/openapi.json")
    assert served == described() == await client.get("/v1/openapi.json?pretty")
    service = served["paths"]["/v1/health/service/{service}"]["get"]
    assert {"index", "wait", "stale", "filter", "dc", "service"} <= {
        it["name"] for it in service["parameters"]
    }
    assert service["security"] == [{"token": []}, {"bearer": []}]


@pytest.mark.system
def test_openapi_modules_are_not_imported_at_startup():
    code = "import sys, registry.processes.server; print([it for it in sys.modules if '.openapi.' in it])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "[]\n"


@pytest.mark.parametrize(
    ("key", "status", "answer", "fault"),
    [
        ("GET /v1/acl/roles", 200, [{"Policies": [{"Nmae": "a"}]}], "answer[].Policies[]: Additional"),
        ("GET /v1/acl/roles", 200, [{"Name": 1}], 'answer[].Name: 1 is not of type "string"'),
        ("GET /v1/acl/roles", 200, [{"Name": None}], 'answer[].Name: null is not of type "string"'),
        ("GET /v1/acl/roles", 404, [], "the status 404 is not described"),
        ("GET /v1/connect/intentions/check", 200, {}, '"Allowed" is a required property'),
        ("GET /v1/config/{kind}", 200, [{"Kind": "mesh", "Routes": []}], "'Routes' was unexpected"),
        ("PUT /v1/agent/leave", 200, True, "the status 200 has no application/json"),
    ],
)
def test_contract_check_detects_nonconforming_response(key, status, answer, fault):
    (found,) = faults_of_answer(key, status, "application/json", orjson.dumps(answer))
    assert fault in found


def test_contract_check_detects_nonconforming_request():
    def faults(parameters, body):
        return list(faults_of_request("PUT /v1/acl/role/{id}", parameters, orjson.dumps(body)))

    assert faults({"cas"}, {"service_identities": [{"SERVICENAME": "web"}]}) == []
    assert faults({"force"}, {}) == ["the parameter force is not described"]
    assert "'colour' was unexpected" in faults(set(), {"Colour": "red"})[0]


def check(process, method, path, body=None, token=TOKEN):
    status, headers, answer = process.call(method, path, body, token)
    faults = faults_of_answer(f"{method} {path.partition('?')[0]}", status, headers["Content-Type"], answer)
    assert (status, list(faults)) == (200, []), answer


@pytest.mark.system
def test_membership_endpoints_match_openapi_schema(tmp_path):
    with running_servers(tmp_path, 3) as cluster, running_agents(cluster, 1) as (agent,):
        check(agent, "GET", "/v1/agent/membership")
        for method in ("POST", "PUT"):
            leader = cluster.leader()
            check(leader, method, f"/v1/operator/raft/transfer-leader?id={leader.server_id}")
        check(cluster.leader(), "DELETE", f"/v1/operator/raft/peer?address={cluster.followers()[0].address}")


@pytest.mark.system
def test_rotation_endpoints_match_openapi_schema(tmp_path):
    ports = [f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent")]
    server = Server("s1", tmp_path, ("--init", "--dns-port=-1", *ports), port=free_port())
    with closing(LoopbackServers(tmp_path, [server])):
        server.start()
        token = (server.data / "keys/management.token").read_text().strip()
        check(server, "POST", "/v1/operator/rotate-key", None, token)
        check(server, "POST", "/v1/operator/rotate-management-token", {"Token": str(uuid.uuid4())}, token)
