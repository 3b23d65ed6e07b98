"""Every parser of a request's body, given whatever JSON there is: an answer, or a refusal that says why.

Objects are made of the names that the parsers ask for, read from their source, so that they are entered and
not only refused for their first field.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from multidict import MultiDict

import registry.api
import registry.local_services
from registry.api.acl import bodies
from registry.api.catalog import bodies as catalog_bodies
from registry.api.catalog import query_bodies
from registry.api.catalog.common_parameters import NODE_META
from registry.api.connect import ca_configuration, intention_requests
from registry.api.http.query import Query
from registry.api.kv import session, txn
from registry.api.openapi.typed import named_types
from registry.api.operator import autopilot
from registry.api.routes import ROUTES
from registry.catalog.state import State
from registry.local_services.check_definition import CheckDefinitionBody, to_check_spec
from registry.local_services.service_definition import NodeRef, ServiceDefinition, parse_service
from weft.formats.hcl import loads
from weft.formats.reader import read
from weft.kernel.errors import UsageError

HOME = NodeRef("n1", "dc1")
DECLARED = {kind: None for route in ROUTES for each in route.operations for kind in named_types(each.body)}
TO_ROW: dict[type, Callable[[Any], object]] = {
    bodies.TokenBody: lambda body: bodies.to_token(body, State(), 0),
    intention_requests.IntentionBody: lambda body: intention_requests.to_intention(body, "a", "b"),
    ServiceDefinition: lambda body: parse_service(orjson.dumps(body | {"Name": "web"}), HOME),
    CheckDefinitionBody: to_check_spec,
    catalog_bodies.NodeBody: lambda body: catalog_bodies.to_node(body, body["Meta"], "dc1"),
    catalog_bodies.ServiceBody: lambda body: catalog_bodies.to_service(body, HOME, ""),
    catalog_bodies.HealthCheckBody: lambda body: catalog_bodies.to_check(body, "n1", ""),
    bodies.PolicyBody: bodies.to_policy,
    bodies.RoleBody: lambda body: bodies.to_role(body, State()),
    bodies.AuthMethodBody: bodies.to_auth_method,
    bodies.BindingRuleBody: bodies.to_binding_rule,
    query_bodies.PreparedQueryBody: query_bodies.to_definition,
    autopilot.AutopilotBody: autopilot.to_config,
    ca_configuration.CaConfigurationBody: lambda body: ca_configuration.to_settings(body, State()),
    session.SessionRequest: lambda body: session.to_session(body, "id", "n1"),
}


def asked_for() -> list[str]:
    """Names of fields in the source of the parsers."""
    found: set[str] = set()
    for package in (registry.local_services, registry.api):
        for path in Path(package.__path__[0]).rglob("*.py"):
            found |= set(re.findall(r'"([A-Z][A-Za-z0-9]{1,40})"', path.read_text()))
    return sorted(found | {name for kind in DECLARED for name in kind.__annotations__})


NAMES = asked_for()
TEXTS = st.sampled_from(
    (
        *("", "web", "10s", "-1s", "9999999h", "1e400", "http://x:1/", "127.0.0.1:80", "[::1]:x", "critical"),
        *(
            "set",
            "jwt",
            "allow",
            "service",
            "none",
            "*",
            "${",
            "${value.x}",
            "a/b",
            "\x00",
            "\ud7ff",
            "0" * 600,
        ),
    )
)
LEAVES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(allow_nan=False, allow_infinity=False),
    TEXTS,
    st.text(max_size=20),
)
KEYS = st.one_of(st.sampled_from(NAMES), st.sampled_from(NAMES).map(str.lower), st.text(max_size=8))
JSON = st.recursive(
    LEAVES,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=6),
    max_leaves=25,
)
OBJECTS = st.dictionaries(KEYS, JSON, max_size=8)


def refuses_or_answers(work: Callable[[], object]) -> None:
    try:
        work()
    except UsageError as error:
        assert len(str(error)) < 2000


def test_fuzzer_discovers_parser_field_names() -> None:
    assert {"Name", "Proxy", "ServiceIdentities", "KV", "LockDelay", "Upstreams"} <= set(NAMES)


@pytest.mark.parametrize("kind", DECLARED, ids=lambda kind: kind.__name__)
@settings(max_examples=15)
@given(data=st.data())
@pytest.mark.system
def test_arbitrary_field_value_never_crashes_declared_body(kind: type, data: st.DataObject) -> None:
    body = data.draw(st.dictionaries(st.sampled_from(list(kind.__annotations__)), JSON, max_size=2))
    refuses_or_answers(lambda: TO_ROW.get(kind, repr)(read(kind, body)))


@given(st.binary(max_size=300))
def test_non_json_bytes_never_crash_parser(body: bytes) -> None:
    refuses_or_answers(lambda: parse_service(body, HOME))
    refuses_or_answers(lambda: txn._parse_txn(body, "dc1"))


@given(st.lists(st.fixed_dictionaries({"KV": OBJECTS}) | OBJECTS, max_size=70))
@pytest.mark.system
def test_arbitrary_transaction_never_crashes_parser(operations: list[Any]) -> None:
    refuses_or_answers(lambda: txn._parse_txn(orjson.dumps(operations), "dc1"))


@given(st.sampled_from("[{"), st.integers(1, 100_000))
def test_deeply_nested_json_never_crashes_parser(opening: str, depth: int) -> None:
    text = opening * depth if opening == "[" else '{"a":' * depth
    refuses_or_answers(lambda: parse_service(text.encode(), HOME))
    closing = "]" if opening == "[" else "}"
    refuses_or_answers(lambda: parse_service((text + "1" + closing * depth).encode(), HOME))
    refuses_or_answers(lambda: txn._parse_txn((text + "1" + closing * depth).encode(), "dc1"))


@given(st.text(max_size=400))
def test_arbitrary_hcl_never_crashes_parser(text: str) -> None:
    refuses_or_answers(lambda: loads(text))


PARAMETERS = st.sampled_from(
    ("index", "wait", "max_stale", "cas", "passing", "node-meta", "dc", "ns", "stale")
)


@given(st.lists(st.tuples(PARAMETERS, TEXTS | st.text(max_size=20)), max_size=8), TEXTS)
def test_arbitrary_query_string_never_crashes_parser(
    pairs: list[tuple[str, str]], cache_control: str
) -> None:
    query = Query(MultiDict(pairs))
    refuses_or_answers(query.index)
    refuses_or_answers(query.wait_s)
    refuses_or_answers(query.max_stale_s)
    refuses_or_answers(lambda: NODE_META.of(query))
    refuses_or_answers(query.to_redacted_string)
    refuses_or_answers(lambda: query.unsigned("cas"))
    refuses_or_answers(lambda: query.boolean("passing"))
    refuses_or_answers(lambda: query.check_scope("dc1"))
    refuses_or_answers(lambda: query.consistency({"Cache-Control": cache_control}))
