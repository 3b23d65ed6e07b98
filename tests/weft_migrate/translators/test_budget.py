"""Small inputs whose references, lists or rules multiply. Each is refused, and a large mesh is not."""

import json

import pytest

from tests.weft_migrate.translators.istio_resources import TO_API, resource, workload
from weft.kernel.errors import UsageError
from weft_migrate.translators import budget
from weft_migrate.translators.appmesh import translate as appmesh
from weft_migrate.translators.documents import parse
from weft_migrate.translators.istio import inventory
from weft_migrate.translators.istio import translate as istio
from weft_migrate.translators.plan import Target

LONG = "x" * 60_000


def names(count, form="n{}"):
    return [form.format(it) for it in range(count)]


def planned(documents):
    parsed = parse(json.dumps(documents), "in.json")
    if isinstance(documents, list) and "apiVersion" in documents[0]:
        return istio.translate(parsed, inventory.Options(faults_until="2100-01-01T00:00:00Z"), Target())
    return appmesh.translate(parsed, appmesh.Options(), Target())


def template(name, values=(), **sections):
    """Each of `values` is the property V of a resource L0, L1 and so on."""
    found = {f"L{at}": {"Type": "X::Y", "Properties": {"V": it}} for at, it in enumerate(values)}
    node = {"MeshName": "m", "Spec": {}, "VirtualNodeName": name}
    return {"Resources": found | {"N": {"Type": "AWS::AppMesh::VirtualNode", "Properties": node}}, **sections}


def level(number):
    return {"Fn::GetAtt": [f"L{number}", "V"]}


def chain(first, step, count=40):
    return template({"Fn::Join": ["", [level(count)]]}, [first, *(step(level(it)) for it in range(count))])


def policy(*rules, name="p", **spec):
    return resource("AuthorizationPolicy", name, rules=rules, **spec)


def inside(hosts, **spec):
    return resource("ServiceEntry", "e", location="MESH_INTERNAL", hosts=hosts, **spec)


def listening(count):
    return {"listeners": [{"portMapping": {"port": it + 1, "protocol": "http"}} for it in range(count)]}


def router(services, listeners, routes, targets=1):
    action = {"weightedTargets": [{"virtualNode": "n", "weight": 1}] * targets}
    provider = {"provider": {"virtualRouter": {"virtualRouterName": "r"}}}
    route = {"virtualRouterName": "r", "spec": {"httpRoute": {"match": {"prefix": "/"}, "action": action}}}
    return [
        {"virtualNodeName": "n", "spec": listening(1)},
        {"virtualRouterName": "r", "spec": listening(listeners)},
        *({"virtualServiceName": it, "spec": provider} for it in names(services, "s{}")),
        *({"routeName": it, **route} for it in names(routes)),
    ]


def multiplying():
    paths = {"to": [{"operation": {"paths": names(400, "/{}")}}]}
    jwt = resource("RequestAuthentication", "j", jwtRules=[{"issuer": "i", "jwksUri": "https://i"}] * 200)
    claims = [{"key": "request.auth.claims[a]", "values": ["b"]}] * 200
    servers = [{"port": {"number": it + 1, "protocol": "HTTP"}, "hosts": ["*"]} for it in range(100)]
    route = {"match": [{"uri": {"prefix": it}} for it in names(200, "/{}")], "route": TO_API}
    edits = {"headers": {"request": {"set": dict.fromkeys(names(1000), "v")}}}
    fault = {"fault": {"abort": {"percent": 1}}, "route": [TO_API[0] | {"weight": 1}] * 200}
    limits = {"connectionPool": {"tcp": {"maxConnections": 1}}}
    backends = [{"virtualService": {"virtualServiceName": it}} for it in names(30, "s{}")]
    many = inside(names(500), endpoints=[{}])
    return {
        "lists": chain(["a", "b"], lambda it: [it, it]),
        "objects": chain("a", lambda it: {"a": it, "b": it}),
        "conditions": template(
            {"Fn::If": ["C", "a", "b"]},
            ["a", *([level(it)] * 2 for it in range(40))],
            Conditions={"C": {"Fn::Equals": [level(40), level(40)]}},
        ),
        "splits": template({"Fn::Join": ["", [{"Fn::Split": ["x", level(0)]}] * 500]}, [LONG]),
        "variables": template({"Fn::Sub": ["${A}" * 10_000, {"A": [LONG]}]}),
        "parameters": template(
            [{"Ref": "P"}] * 2000, Parameters={"P": {"Type": "List", "Default": "," * 9000}}
        ),
        "mappings": template(
            [{"Fn::FindInMap": ["M", "a", "b"]}] * 900, Mappings={"M": {"a": {"b": names(9000)}}}
        ),
        "exports": [
            template(
                "n",
                Outputs={
                    "O": {"Export": {"Name": f"e{it + 1}"}, "Value": [{"Fn::ImportValue": f"e{it}"}] * 9}
                },
            )
            for it in range(20)
        ],
        "services, listeners and routes": router(60, 60, 60),
        "services, routes and targets": router(100, 1, 10, 100),
        "callers and listeners": [
            *router(30, 100, 0),
            *({"virtualNodeName": it, "spec": {"backends": backends}} for it in names(30, "c{}")),
        ],
        "sources and paths": [workload("api"), policy(paths | {"from": [{"source": {}}] * 400})],
        "callers and services": [many, policy({"from": [{"source": {"namespaces": names(500)}}]})],
        "paths and services": [many, policy(paths)],
        "providers and claims": [
            workload("api"),
            jwt,
            policy({"from": [{"source": {"requestPrincipals": ["*"] * 200}}], "when": claims}),
        ],
        "policies and services": [inside(names(3000)), *(policy(name=it) for it in names(300))],
        "hosts and endpoints": [inside(names(1500), endpoints=[{}] * 1500)],
        "hosts and labels": [inside(names(1500), endpoints=[{"labels": dict.fromkeys(names(1500), "v")}])],
        "hosts and routes": [resource("VirtualService", "v", hosts=names(500), http=[route])],
        "matches and headers": [resource("VirtualService", "v", hosts=names(9), http=[route | edits])],
        "matches and faults": [resource("VirtualService", "v", hosts=names(9), http=[route | fault])],
        "listeners and hosts": [
            resource("Gateway", "g", servers=servers),
            resource("VirtualService", "v", hosts=names(900), gateways=["g"], http=[{"route": TO_API}]),
        ],
        "patterns and hosts": [many, resource("Sidecar", "s", egress=[{"hosts": names(500, "*/*{}")}])],
        "rules and callers": [
            many,
            *(resource("DestinationRule", it, host=it, trafficPolicy=limits) for it in names(200)),
        ],
        "a long name": [resource("VirtualService", "v", hosts=[LONG], http=[{"route": TO_API}] * 3000)],
    }


@pytest.fixture
def small_budget(monkeypatch):
    """So that a refusal takes a moment."""
    monkeypatch.setattr(budget, "STEPS_MAX", 300_000)


@pytest.mark.parametrize("case", multiplying())
@pytest.mark.system
def test_input_that_expands_excessively_is_rejected(small_budget, case):
    with pytest.raises(UsageError, match=r"^in\.json: .{1,200}expand.{1,200}$"):
        planned(multiplying()[case])


def test_translation_step_limit_scales_with_input_size():
    with pytest.raises(UsageError, match=r"more than 1\d{6} steps"):
        planned(multiplying()["lists"])


@pytest.mark.parametrize(
    ("document", "words"),
    [
        (chain("ab", lambda it: {"Fn::Join": ["", [it, it]]}), "65536 characters"),
        (chain("ab", lambda it: {"Fn::Sub": ["${A}${A}", {"A": it}]}), "65536 characters"),
        (chain("a", lambda it: [[[it]]]), "100 levels"),
        (template(level(0), [level(1), level(0)]), "L0.Properties.V refers to itself"),
        (template({"Fn::If": ["C", "a", "b"]}, Conditions={"C": {"Condition": "C"}}), "C refers to itself"),
        (chain("a", lambda it: it, 2000), "100 levels"),
    ],
    ids=["join", "sub", "depth", "circle", "circle of conditions", "references"],
)
def test_template_over_limits_is_rejected(document, words):
    with pytest.raises(UsageError, match=words):
        planned(document)


def test_shared_conditions_are_evaluated_once():
    conditions = {f"C{it + 1}": {"Fn::And": [{"Condition": f"C{it}"}] * 2} for it in range(40)}
    conditions["C0"] = {"Fn::Equals": ["a", "a"]}
    assert list(planned(template({"Fn::If": ["C40", "a", "b"]}, Conditions=conditions)).definitions) == [
        "a.json"
    ]


def test_yaml_alias_expansion_is_limited_by_text_length():
    with pytest.raises(UsageError, match="aliases expand to"):
        parse(f"a: &a {LONG}\nb: [{'*a,' * 10_000}]", "in.yaml")


def test_yaml_merge_key_prefers_earlier_mapping():
    (found,) = parse("<<: [{a: first, b: first}, {a: second, c: second}]\nb: own", "in.yaml")
    assert list(found.value.items()) == [("a", "first"), ("c", "second"), ("b", "own")]


def large_mesh(count):
    """Each service has limits for all its callers, a router and a policy."""
    limits = {"connectionPool": {"tcp": {"maxConnections": 9}}, "outlierDetection": {"interval": "9s"}}
    for name in names(count):
        source = {"principals": [f"cluster.local/ns/default/sa/n{it}" for it in range(3)]}
        yield workload(name)
        yield resource("DestinationRule", name, host=name, trafficPolicy=limits)
        yield resource(
            "VirtualService", name, hosts=[name], http=[{"route": [{"destination": {"host": name}}]}]
        )
        yield policy({"from": [{"source": source}]}, name=name, selector={"matchLabels": {"app": name}})


@pytest.mark.long
def test_mesh_with_maximum_overrides_is_translated():
    assert len(planned(list(large_mesh(256))).items) == 3 * 256
