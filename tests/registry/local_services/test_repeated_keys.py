"""Files of definitions and settings in JSON that name one thing twice: both count, as in HCL."""

import pytest

from registry.local_services.consul_keys import flatten
from registry.local_services.service_definition import NodeRef, parse_service
from tests.support.control_plane.definitions import read_definitions
from weft.formats.hcl import loads
from weft.formats.json_body import Undecodable

HOME = NodeRef("n1", "dc1")


def test_duplicate_json_keys_define_all_services_and_checks() -> None:
    text = """{
      "service": {"name": "web", "port": 80, "check": {"ttl": "10s"}, "check": {"ttl": "20s"}},
      "services": [{"name": "api"}],
      "service": {"name": "db"},
      "services": [{"name": "cache"}]
    }"""
    found = read_definitions([("x.json", text)], HOME)
    assert sorted(it.spec.service.name for it in found.services) == ["api", "cache", "db", "web"]
    assert [len(it.spec.checks) for it in found.services if it.spec.service.name == "web"] == [2]


def test_file_may_spell_a_key_twice_but_a_request_may_not() -> None:
    service = '{"name": "web", "port": 80, "Port": 81, "check": {"ttl": "10s", "TTL": "20s"}}'
    (found,) = read_definitions([("x.json", f'{{"service": {service}}}')], HOME).services
    assert (found.spec.service.port, found.spec.checks[0].definition.ttl_ms) == (81, 20_000)
    with pytest.raises(Undecodable, match="Port is written twice"):
        parse_service(service.encode(), HOME)


def test_repeated_settings_blocks_are_merged() -> None:
    json = '{"ports": {"http": 1, "dns": 2}, "ports": {"http": 3}, "acl": [{"enabled": true}]}'
    hcl = "ports { http = 1 dns = 2 } ports { http = 3 } acl { enabled = true }"
    said = {"ports.http": 3, "ports.dns": 2, "acl.enabled": True}
    assert flatten(loads(json)) == said
    assert flatten(loads(hcl)) == said
