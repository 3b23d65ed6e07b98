"""The reference of service definitions lists every field that the parser reads."""

import re

import orjson
import pytest

from registry.local_services import fields
from registry.local_services.service_definition import NodeRef, parse_service
from tests.support.sources import PROJECT
from weft.formats.json_fields import canonical_key

PAGES = [PROJECT / "docs" / "reference" / name for name in ("service-definition.md", "checks.md")]
UPSTREAM = {"DestinationName": "orders", "LocalBindPort": 9100}
DEFINITION = {
    "Service": "web",
    "Ports": [{"Name": "http", "Port": 9000}],
    "TaggedAddresses": {"wan": {}},
    "Weights": {},
    "Check": {"TTL": "10s"},
    "Connect": {"SidecarService": {"Proxy": {"Upstreams": [UPSTREAM]}}},
}
"""Has every nested object, so that the parser looks up their fields too."""


def test_every_service_definition_field_is_documented(monkeypatch: pytest.MonkeyPatch) -> None:
    read = set()

    def record(name: str) -> str:
        read.add(name)
        return canonical_key(name)

    monkeypatch.setattr(fields, "_key_of", record)
    parse_service(orjson.dumps(DEFINITION), NodeRef("vm1", "dc1"))
    assert {"EnableTagOverride", "LocalBindSocketMode", "H2PING"} <= read

    first_cells = re.findall(r"^\| (`[^|]+)", "".join(page.read_text() for page in PAGES), re.M)
    assert read - set(re.findall(r"\w+", " ".join(first_cells))) == set()
