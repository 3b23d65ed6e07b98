"""The address book follows the catalog, remembers who has just gone, and pushes only what changes."""

import asyncio
import random

import pytest

from registry.catalog.cross_table.registrations import deregister_node
from registry.catalog.tables.credentials import read_credential
from registry.catalog.tables.nodes import NODES
from registry.observe.proxies import ProxyStatus
from registry.push import address_book
from registry.push.address_book import GONE_S, AddressBook
from registry.push.deltas import DeltaEncoder
from registry.push.fanout import Subscriber
from registry.push.pusher import Stream
from registry.push.session import Session
from tests.registry.push.caught_addresses import FEATURES, Site
from tests.support.control_plane.catalog import check, proxy, service, stamp
from tests.support.control_plane.proxy_world import put
from tests.support.control_plane.registry import running_registry
from weft.mesh_client.session import apply_delta
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import SIDECAR_FEATURES
from weft.protocol.rows import UNLIKE_ANY, likeness_of

FIRST = "10.1.0.1:8080"
SECOND = "10.1.0.2:8080"
SIDECAR = "orders-2-sidecar-proxy"


@pytest.fixture
def site():
    made = Site()
    made.add(1)
    made.add(2)
    assert set(made.caught()) == {FIRST, SECOND}
    return made


def test_a_gone_instance_keeps_its_row_for_a_while(site):
    before = site.snapshot().addresses.rows
    site.world.do(deregister_node(stamp(), "vm2"))
    assert site.snapshot().addresses.rows == before
    assert site.book.next_expiry_at == GONE_S
    site.now = GONE_S
    assert site.advance() == [site.web]
    assert set(site.caught()) == {FIRST}
    assert site.book.next_expiry_at is None


def test_an_address_takes_a_likeness_only_from_a_row_that_passes(site):
    def likeness_with(status, *tags):
        rows = service("new", "orders", "vm1", port=81, tags=tags), proxy("new", "orders", "vm1")
        site.world.register(*rows, check("app", "new", status, "vm1"), on="vm1")
        return site.snapshot().addresses.rows["10.1.0.1:81"].likeness

    primary = likeness_of(["primary"], {})
    assert likeness_with("critical") == likeness_with("critical", "primary") == UNLIKE_ANY
    assert likeness_with("passing", "primary") == likeness_with("critical") == primary
    site.remove(1, "new-sidecar-proxy", "new")
    site.advance()
    assert likeness_with("critical") == primary
    assert likeness_with("passing") == likeness_of([], {})


def test_a_gone_instance_is_caught_only_while_it_has_a_stand_in(site):
    site.add(1, tags=("other",))
    site.advance()
    site.remove(2, SIDECAR, "orders-2")
    assert site.advance() == [site.web]
    assert set(site.caught()) == {FIRST}
    site.add(1)
    assert set(site.caught()) == {FIRST, SECOND}
    put(site.world, "service-defaults", "orders", TransparentProxy={"DialedDirectly": True})
    assert set(site.caught()) == {FIRST}


@pytest.mark.parametrize(
    ("resolver", "caught"),
    [({"Failover": {"*": {"Service": "spare"}}}, {FIRST, SECOND}), ({"ConnectTimeout": "1s"}, set())],
)
def test_the_last_instances_stay_caught_only_if_their_calls_can_go_elsewhere(site, resolver, caught):
    for number in (1, 2):
        site.remove(number, f"orders-{number}-sidecar-proxy", f"orders-{number}")
    assert site.caught() == {}
    put(site.world, "service-resolver", "orders", **resolver)
    assert set(site.caught()) == caught


def test_an_instance_that_leaves_the_mesh_is_released_at_once(site):
    site.remove(2, SIDECAR)
    assert set(site.caught()) == {FIRST}
    site.remove(2, "orders-2")
    assert set(site.caught()) == {FIRST, SECOND}


def test_a_gone_instance_is_forgotten_once_another_service_has_its_address(site):
    site.remove(2, SIDECAR, "orders-2")
    assert SECOND in site.caught()
    site.put(2, service("db"))
    assert SECOND not in site.caught()
    site.remove(2, "db")
    assert SECOND not in site.caught()


@pytest.mark.parametrize(("application", "is_caught_at_once"), [("passing", False), ("critical", True)])
def test_a_running_program_is_caught_only_once_its_new_sidecar_is_up(site, application, is_caught_at_once):
    def is_caught_with_sidecar(status):
        sidecar = proxy("new", "orders", "vm1")
        site.world.register(sidecar, check("listens", sidecar.id, status, "vm1"), on="vm1")
        return "10.1.0.1:81" in site.caught()

    site.world.register(
        service("new", "orders", "vm1", port=81), check("app", "new", application, "vm1"), on="vm1"
    )
    assert is_caught_with_sidecar("critical") is is_caught_at_once
    assert is_caught_with_sidecar("passing")
    assert is_caught_with_sidecar("critical")


def test_health_and_strangers_cause_no_push(site):
    site.world.register(check("alive", "orders-1", "critical", "vm1"), on="vm1")
    site.put(3, service("db"))
    assert site.advance() == []
    site.add(4)
    assert site.advance() == [site.web]


def test_the_book_stays_shut_while_no_proxy_asks(site):
    book = AddressBook(default_allow=True)
    plain = Subscriber(site.web.key, SIDECAR_FEATURES)
    book.add(plain)
    touched = [key for key, _ in site.world.state.moved.items()]
    assert list(book.advance(site.world.state, touched, 0.0)) == []
    assert not book.is_affected_by(touched)
    assert book.with_addresses(plain, site.web.resources) is site.web.resources


def test_a_long_list_cannot_crowd_out_the_others(site, monkeypatch):
    site.add(3, "audit")
    monkeypatch.setattr(address_book, "LISTS_BYTES_MAX", 180)
    assert site.caught() == {"10.1.0.3:8080": "audit"}


def test_a_new_instance_goes_as_a_patch(site):
    session = Session({})
    encode = DeltaEncoder()
    held = {}
    for number in (3, 4):
        site.add(number)
        resources = site.snapshot().source
        delta = pb.Delta.FromString(encode(session.next_delta(resources, number)))
        session.on_ack(pb.Ack(nonce=delta.nonce))
        held = apply_delta(held, delta)
    assert "addresses/orders" in [patch.resource.name for patch in delta.patches]
    assert held == resources


@pytest.mark.parametrize("seed", range(4))
def test_a_book_that_has_followed_any_changes_equals_a_new_one(seed):
    rng = random.Random(seed)
    site = Site()
    for _ in range(40):
        number = rng.randint(1, 4)
        name = rng.choice(("orders", "audit"))
        host = {"address": f"10.1.0.{rng.randint(1, 6)}"}
        port = rng.choice((80, 81, 82))
        step = rng.random()
        if step < 0.2 and (f"vm{number}",) in site.world.state[NODES]:
            site.mark_node(number, rng.choice(("passing", "critical")))
        elif step < 0.6:
            site.add(number, name, port=port, of_node=host)
        elif step < 0.8:
            site.put(number, service("db", port=port, **host))
        elif (f"vm{number}",) in site.world.state[NODES]:
            site.world.do(deregister_node(stamp(), f"vm{number}"))
        site.advance()
    site.now = GONE_S
    followed = site.snapshot().addresses
    site.open_book()
    assert followed.rows and followed == site.snapshot().addresses


async def test_a_server_pushes_a_claim_by_a_stranger_and_the_end_of_a_memory(virtual_clock, monkeypatch):
    monkeypatch.setattr(address_book, "GONE_S", 3.0)
    async with running_registry() as client:

        async def put(number, name, **fields):
            row = {"ID": name, "Service": name, "Port": 8080, **fields}
            body = {"Node": f"vm{number}", "Address": f"10.1.0.{number}", "Service": row}
            await client.put("/v1/catalog/register", body)

        async def wait_until_caught(*wanted):
            while [row.address for row in held.get("addresses/orders", pb.Resource()).addresses.rows] != [
                *wanted
            ]:
                delta = await stream.outbox.get()
                held.update((resource.name, resource) for resource in delta.upserts)
                pusher.on_ack(stream, pb.Ack(nonce=delta.nonce))

        behind = {"DestinationServiceName": "orders", "DestinationServiceID": "orders"}
        for number in (1, 2, 3):
            await put(number, "orders")
            await put(number, "sidecar", Kind="connect-proxy", Port=21000, Proxy=behind)
        await put(4, "db")
        await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "allow"})
        web = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Proxy": {"Mode": "transparent"}}}}
        key = (await client.credential(web)).instance_key
        status = ProxyStatus(key, "", "", 0)
        status.features = FEATURES
        stream = Stream(read_credential(client.registry.log.view(), key).rows, pb.Hello(), status)
        pusher = client.registry.mesh.pusher
        held = {}
        with pusher.subscribe(stream):
            await wait_until_caught(FIRST, SECOND, "10.1.0.3:8080")
            await asyncio.sleep(2)  # on the virtual clock, until the pusher is idle
            await put(4, "db", Address="10.1.0.3")
            with virtual_clock.within(1):
                await wait_until_caught(FIRST, SECOND)
            await client.put("/v1/catalog/deregister", {"Node": "vm2"})
            async with asyncio.timeout(4):
                await wait_until_caught(FIRST)
