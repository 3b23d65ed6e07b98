"""A catalog around the proxy of `web`, and the resources that it compiles to."""

import datetime
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.services import Service, Upstream
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.mesh.compile import Settings
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    check,
    compile_proxy,
    node,
    proxy,
    root,
    service,
    set_roots,
    stamp,
)
from weft.pb.mesh.v1 import mesh_pb2 as pb

KEY = "dc1/n1/web-1"


def self_signed() -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([])
    start = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, start, start.replace(year=2036))
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.DER)


ORDERS = Upstream("orders", 9191, config_json=b'{"limits":{"max_pending_requests":7}}')
AUDIT = Upstream("audit", 9192)


def add_instance(world: MemoryCatalog, name: str, number: int, **fields: Any) -> None:
    """One behind its proxy, on a node of its own; `fields` are of both."""
    on, own = f"{name}{number}", f"{name}-{number}"
    rows = [service(own, name, on, **fields), proxy(own, name, on)]
    rows[1] = Service(**{**{it: getattr(rows[1], it) for it in Service.__dataclass_fields__}, **fields})
    checks = [check(f"app-{own}", own, "passing", on)]
    world.do(register(stamp(), node(on, address=f"10.1.0.{number}"), rows, checks))


@pytest.fixture
def world() -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root(certificate_der=self_signed())], 0))
    world.register(service("web-1", "web"), proxy("web-1", "web", upstreams=(ORDERS, AUDIT)))
    for number, version in ((1, "v1"), (2, "v1"), (3, "v2")):
        add_instance(world, "orders", number, meta={"version": version})
    add_instance(world, "audit", 4)
    return world


def put(world: MemoryCatalog, kind: str, name: str, **fields: Any) -> None:
    entry = entry_from_json({"Kind": kind, "Name": name, **fields})
    world.do(set_config_entry(stamp(), encode_entry(entry)))


def compiled(world: MemoryCatalog, key: str = KEY) -> dict[str, pb.Resource]:
    """What the sidecar takes."""
    found = compile_proxy(world.state, key, Settings(default_allow=False))
    assert compile_snapshot(found, world.state.index).problems == ()
    return found
