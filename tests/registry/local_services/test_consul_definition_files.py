"""Definition files as people have them: many, for Consul's agent, and now and then wrong."""

import json
import os

import pytest

from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.store import Store
from registry.catalog.batches import split_into_batches
from registry.catalog.command import Stamp
from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.checks import CHECKS, Check
from registry.catalog.tables.nodes import Node
from registry.catalog.tables.services import SERVICES, Service
from registry.config_entries.api_rules import parse_client_entry
from registry.config_entries.kinds import encode_entry
from registry.local_services.definitions import DefinitionPaths, read_paths
from registry.local_services.errors import InvalidDefinition
from registry.local_services.service_definition import NodeRef
from tests.support.control_plane.registry import running_registry
from tests.support.protocols.text_encodings import every_spelling, saved


def read(folder, content, name="a.hcl"):
    saved(folder / name, content)
    return read_paths(DefinitionPaths(folders=(folder,)), NodeRef("n1", "dc1"))


def names(found):
    return [it.spec.service.name for it in found.services]


def serving(folder, **files):
    for name, content in files.items():
        saved(folder / f"{name}.hcl", content if isinstance(content, str) else json.dumps(content))
    return running_registry(definitions=DefinitionPaths(folders=(folder,)))


def test_keys_are_case_insensitive(tmp_path):
    assert names(read(tmp_path, 'Service { NAME = "a" }\nservice { name = "b" }')) == ["a", "b"]


def test_uppercase_extension_is_read_and_unknown_extension_is_skipped(tmp_path):
    saved(tmp_path / "b.json.txt", "{}")
    found = read(tmp_path, '{"service": {"name": "a"}}', "A.JSON")
    assert names(found) == ["a"]
    assert "b.json.txt: skipped" in found.ignored[0]


def test_skipped_yaml_file_says_what_to_do(tmp_path):
    (warning,) = read(tmp_path, "service:\n  name: a\n", "a.yml").ignored
    assert warning.endswith("it looks like YAML, so write it in HCL or JSON")


@every_spelling
def test_heredoc_is_read_with_crlf_line_endings(tmp_path, spell):
    found = read(tmp_path, spell('check {\n name = "a"\n ttl = "1m"\n notes = <<-END\n   für\n  END\n}\n'))
    assert found.checks[0].notes == " für\n"


def test_consul_client_settings_are_ignored_with_warning(tmp_path):
    found = read(tmp_path, 'Retry_Join = ["s1"]\nrecursors = ["ns"]\nservice { name = "a" }')
    assert names(found) == ["a"]
    assert found.ignored[0].endswith("without effect here: recursors, retry_join")


def test_agent_settings_beside_service_are_ignored_with_warning(tmp_path):
    found = read(tmp_path, 'log_file = "l"\nwatches = [{ type = "nodes" }]\nacl {}\nservice { name = "a" }')
    assert names(found) == ["a"]
    assert found.ignored[0].endswith("log_file, watches.type")


def test_address_with_port_is_rejected_where_a_proxy_dials_it(tmp_path):
    with pytest.raises(InvalidDefinition, match=r'a\.hcl: service "mill": Address'):
        read(
            tmp_path,
            'service { name = "mill" address = "mill.example:80" port = 80 connect { native = true } }',
        )


def test_numeric_interval_is_nanoseconds_and_tiny_value_is_rejected(tmp_path):
    text = 'check { name = "a" tcp = "127.0.0.1:1" interval = %d }'
    assert read(tmp_path, text % (5 * 10**9)).checks[0].definition.interval_ms == 5000
    with pytest.raises(InvalidDefinition, match='check "a": interval must be a duration such as "5s"'):
        read(tmp_path, text % 5)


def test_repeated_blocks_merge_and_meta_keys_keep_their_case(tmp_path):
    text = 'service { name = "a" meta { path = "1" } Meta = [{ Check = "2" }] weights = [{ passing = 3 }] }'
    row = read(tmp_path, text).services[0].spec.service
    assert (row.meta, row.weight_passing) == ({"path": "1", "Check": "2"}, 3)


async def test_single_expose_path_block_becomes_list(tmp_path):
    proxy = 'proxy { expose { paths { path = "/up" listener_port = 9 } } }'
    text = f'service {{ name = "a" port = 1 connect {{ sidecar_service {{ checks = [] {proxy} }} }} }}'
    async with serving(tmp_path, a=text) as client:
        found = await client.get("/v1/agent/service/a-sidecar-proxy")
        assert found["Proxy"]["Expose"] == {"Paths": [{"Path": "/up", "ListenerPort": 9}]}


async def test_file_with_65_services_loads(tmp_path):
    async with serving(tmp_path, a={"services": [{"name": f"s{n}"} for n in range(65)]}) as client:
        assert len(await client.get("/v1/agent/services")) == 65


async def test_file_with_33_sidecars_loads(tmp_path):
    rows = [{"name": f"s{n}", "port": 1, "connect": {"sidecar_service": {"checks": []}}} for n in range(33)]
    async with serving(tmp_path, a={"services": rows}) as client:
        assert len(await client.get("/v1/agent/services")) == 66


async def test_file_with_257_checks_loads(tmp_path):
    async with serving(
        tmp_path, a={"checks": [{"name": f"c{n}", "ttl": "9m"} for n in range(257)]}
    ) as client:
        assert len(await client.get("/v1/agent/checks")) == 257


async def test_agent_restores_many_services_and_checks_after_restart(tmp_path):
    def stamp():
        return Stamp(1, os.urandom(16))

    node = Node("n1", "10.0.0.1", "dc1")
    services = [Service(node="n1", id=f"s{n}", name=f"s{n}", datacenter="dc1") for n in range(70)]
    checks = [
        Check(node="n1", id=f"c{n}", name="c", status="passing", service_id=f"s{n % 70}") for n in range(350)
    ]
    log = LocalLog.open(Store(tmp_path), node, stamp)
    for some, theirs in split_into_batches(services, checks):
        assert {it.service_id for it in theirs} == {it.id for it in some}, "none is without its checks"
        await log.propose(register(stamp(), node, some, theirs))
    await log.close()
    state = LocalLog.open(Store(tmp_path), node, stamp).view()
    assert (len(state[SERVICES]), len(state[CHECKS])) == (70, 350)


async def test_invalid_file_does_not_block_other_files(tmp_path):
    async with serving(tmp_path, a='service { name = "a" }', b="service {", c="") as client:
        saved(tmp_path / "a.hcl", 'service { name = "a" prot = 1 }')
        saved(tmp_path / "c.hcl", 'service { name = "c" }')
        status, _, said = await client.call("PUT", "/v1/agent/reload")
        assert status == 400
        assert said.endswith(b'a.hcl: service "a": unknown field "prot" (and 1 more)')
        assert list(await client.get("/v1/agent/services")) == ["a", "c"]


@pytest.mark.parametrize("port", ["80", 80.0])
def test_loosely_typed_numbers_are_coerced(tmp_path, port):
    row = read(tmp_path, json.dumps({"service": {"name": "7", "port": port}})).services[0].spec.service
    assert (row.name, row.port) == ("7", 80)
    entry = {"Kind": "service-defaults", "Name": "7", "MaxInboundConnections": port}
    assert b'"MaxInboundConnections":80,' in encode_entry(parse_client_entry(json.dumps(entry).encode()))
