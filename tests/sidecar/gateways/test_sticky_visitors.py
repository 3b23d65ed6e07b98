"""At an ingress gateway, a SourceIP hash reads the visitor's address, whatever lies in between."""

import re

import pytest

from tests.support.data_plane.http1 import calling
from tests.support.data_plane.ingress import (
    definition,
    gateway,
    listener,
    route,
    rule,
    running_edge,
    tcp_route,
)

BY_SOURCE = [{"SourceIP": True}]
RESOLVER = {"Kind": "service-resolver", "Name": "shop"}
RING = RESOLVER | {"LoadBalancer": {"Policy": "ring_hash", "HashPolicies": BY_SOURCE}}
SUBSETS = RESOLVER | {"Subsets": {it: {"Filter": f'Service.Meta.name == "{it}"'} for it in "ab"}}
SPLIT = {
    "Kind": "service-splitter",
    "Name": "shop",
    "Splits": [{"Weight": 50, "ServiceSubset": it} for it in "ab"],
    "Sticky": BY_SOURCE,
}
DEFAULTS = {"Kind": "service-defaults", "Name": "shop", "Protocol": "http"}
TRUSTED = {"TrustedProxies": ["127.0.0.1", "10.0.0.0/8"]}
VISITORS = [it for at in range(1, 11) for it in (f"203.0.113.{at}", f"2001:db8::{at}")]


@pytest.fixture
async def edge(tmp_path):
    """With the instances a and b of shop, which answer with their names."""
    async with running_edge(tmp_path) as it:
        for name in "ab":
            instance = definition("shop", await it.app(name)) | {"ID": f"shop-{name}", "Meta": {"name": name}}
            await it.start(instance)
        await it.write(DEFAULTS, route(rule("/", "shop")))
        yield it


async def served(edge, *chains):
    """Who answers each x-forwarded-for. All requests share a connection."""
    return [(await edge.get("/", {"x-forwarded-for": it})).body.decode() for it in chains]


async def served_by_proxy_header(edge, visitor):
    family, server = ("TCP6", "::1") if ":" in visitor else ("TCP4", "192.0.2.1")
    async with calling(edge.port) as (reader, writer):
        writer.write(f"PROXY {family} {visitor} {server} 4711 80\r\n".encode())
        writer.write(b"GET / HTTP/1.1\r\nhost: a\r\nx-forwarded-for: 6.6.6.6\r\nconnection: close\r\n\r\n")
        return (await reader.read())[-1:].decode()


@pytest.mark.parametrize("entries", [(RING,), (SUBSETS, SPLIT)], ids=["resolver", "split"])
async def test_hash_reads_the_visitor_behind_a_trusted_proxy(edge, entries):
    await edge.write(*entries, gateway(listener(edge.port), **TRUSTED))
    homes = await served(edge, *VISITORS)
    assert set(homes[::2]) == set(homes[1::2]) == {"a", "b"}
    assert await served(edge, *(f"6.6.6.{at}, {it}, 10.0.0.{at}" for at, it in enumerate(VISITORS))) == homes
    hides_visitor = {"Headers": [{"Remove": ["x-forwarded-for"]}]}
    for filters in (hides_visitor, {"Buffering": True}):
        await edge.write(route(rule("/", "shop", **filters)))
        assert await served(edge, *VISITORS) == homes
    await edge.write(gateway(listener(edge.port), ProxyProtocolFrom=["127.0.0.1"]))
    assert [await served_by_proxy_header(edge, it) for it in VISITORS] == homes


async def test_header_from_an_untrusted_client_does_not_choose_the_instance(edge):
    await edge.write(RING, gateway(listener(edge.port), TrustedProxies=["10.0.0.0/8"]))
    assert len(set(await served(edge, *VISITORS))) == 1


async def test_tcp_connection_reaches_the_visitors_instance_in_any_spelling(edge):
    await edge.write(RING, gateway(listener(edge.port), **TRUSTED))
    homes = await served(edge, *VISITORS)
    await edge.delete("http-route/shop")
    tcp = gateway(listener(edge.port, Protocol="tcp"), ProxyProtocolFrom=["127.0.0.1"])
    await edge.write(DEFAULTS | {"Protocol": "tcp"}, tcp, tcp_route("shop"))
    assert [await served_by_proxy_header(edge, it) for it in VISITORS] == homes
    assert [await served_by_proxy_header(edge, f"::ffff:{it}") for it in VISITORS[::2]] == homes[::2]


async def test_explain_names_the_visitors_instance(edge):
    await edge.write(RING, gateway(listener(edge.port), **TRUSTED))
    steps = [await edge.explain("edge", "shop", Headers={"x-forwarded-for": it}) for it in VISITORS]
    named = [re.findall(r"shop-(.)[^']* is chosen by hash", it)[0] for it in steps]
    assert set(named) == {"a", "b"}
    assert named == await served(edge, *VISITORS)
