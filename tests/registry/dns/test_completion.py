"""Answers that name hosts end in addresses: at a server, and through an agent."""

import asyncio
import base64
import os
import time
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import parse_qs, urlsplit

import dns.asyncquery
import dns.flags
import dns.message
import dns.rrset
import pytest
from dns.rcode import NXDOMAIN
from dns.rdatatype import AAAA, PTR, A
from multidict import CIMultiDict

from registry.agent.sync.dns import ForwardingResolver, RemoteAnswers
from registry.agent.sync.server_client import ServerResponse
from registry.catalog.state import State
from registry.dns.answer import AnswerOptions
from registry.dns.limits import ALIAS_HOPS_MAX, LOOKUPS_MAX
from registry.dns.message import Transport
from registry.dns.recursor import Recursors
from registry.dns.server import DnsServer
from registry.dns.settings import Recursor
from registry.errors import NoServers
from tests.support.control_plane.catalog import MemoryCatalog, service
from tests.support.protocols.dns import Resolver, prepared, rcode

HOST = "127.0.0.1"
DEADLINE_S = 20.0
ADDRESSES = {
    "web": "10.1.1.1",
    "ext": "db.example",
    "www": "www.example",
    "gone": "gone.example",
    "inner": "WEB.service.consul",
    "to-ext": "ext.service.weft",
    "dead": "nobody.service.consul",
    "ping": "pong.service.consul",
    "pong": "ping.service.consul",
    "me": "me.service.consul",
    **{f"hop{at}": f"hop{at - 1}.service.consul" for at in range(1, 20)},
    "hop0": "10.1.1.2",
}


def catalog() -> State:
    world = MemoryCatalog.set_up()
    world.register(*(service(name, address=address) for name, address in ADDRESSES.items()))
    for at in range(LOOKUPS_MAX + 6):
        world.register(service(f"h{at}", "hosts", address=f"h{at}.example"))
    for at in range(2, 12):
        world.register(service("near", on=f"n{at}", address=f"10.2.0.{at}"), on=f"n{at}")
    world.do(prepared("near", {"Near": "_agent"}))
    return world.state


STATE = catalog()


class Outside(asyncio.DatagramProtocol):
    """A recursor. `www` is a CNAME, and `gone` does not exist."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        query = dns.message.from_wire(data)
        found, name, kind = (
            dns.message.make_response(query),
            str(query.question[0].name),
            query.question[0].rdtype,
        )
        self.asked.append(name)
        if name.startswith("www"):
            found.answer.append(dns.rrset.from_text(name, 60, "IN", "CNAME", name := "edge.example."))
        if name.startswith("gone"):
            found.set_rcode(NXDOMAIN)
        elif text := {A: "192.0.2.1", AAAA: "2001:db8::1", PTR: "far.example."}.get(kind):
            found.answer.append(dns.rrset.from_text(name, 60, "IN", kind, text))
        self._transport.sendto(found.to_wire(), addr)


class Servers:
    """What an agent asks: a resolver without recursors."""

    def __init__(self) -> None:
        self.status = 200  # 0: away
        self._resolver = Resolver(lambda: STATE, AnswerOptions()).dns_resolver

    async def request(self, method: str, target: str, token: str, *, within_s: float) -> ServerResponse:
        if not self.status:
            raise NoServers("No known Consul servers")
        query = {name: it[0] for name, it in parse_qs(urlsplit(target).query).items()}
        wire, transport = base64.urlsafe_b64decode(query["dns"] + "=="), Transport[query["transport"].upper()]
        body = self._resolver.resolve(wire, transport, None, query["agent-node"])
        assert isinstance(body, bytes)
        return ServerResponse(self.status, CIMultiDict(), body)


class Desk:
    def __init__(self) -> None:
        self.outside, self.servers, self.port = Outside(), Servers(), 0

    async def ask(self, name: str, kind: str = "A", *, tcp: bool = False, **how: Any) -> dns.message.Message:
        send = dns.asyncquery.tcp if tcp else dns.asyncquery.udp
        return await send(dns.message.make_query(name, kind, **how), HOST, DEADLINE_S, self.port)


@pytest.fixture(params=["server", "agent"])
async def desk(request: pytest.FixtureRequest) -> AsyncIterator[Desk]:
    made: Any = Desk()
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(lambda: made.outside, local_addr=(HOST, 0))
    recursors = Recursors((Recursor(*transport.get_extra_info("sockname")),), os.urandom)
    if request.param == "server":
        server = DnsServer(Resolver(lambda: STATE, recursion=True).dns_resolver, recursors, time.monotonic)
    else:
        answers = RemoteAnswers(made.servers, str, recursors, time.monotonic, node="n7")
        server = DnsServer(ForwardingResolver(), answers, time.monotonic)
    try:
        made.port = await server.start(HOST, 0)
        yield made
    finally:
        await server.close()
        transport.close()


at_agent = pytest.mark.parametrize("desk", ["agent"], indirect=True)


def lines(section: list[dns.rrset.RRset]) -> list[str]:
    """`first label > what it says`, in order."""
    return [f"{it.name.labels[0].decode()} > {data}".lower() for it in section for data in it]


async def test_cname_is_resolved_to_address(desk: Desk) -> None:
    db = ["ext > db.example.", "db > 192.0.2.1"]
    for name, kind, expected in (
        ("ext", "A", db),
        ("ext", "ANY", db),
        ("ext", "AAAA", ["ext > db.example.", "db > 2001:db8::1"]),
        ("ext", "CNAME", ["ext > db.example."]),
        ("www", "A", ["www > www.example.", "www > edge.example.", "edge > 192.0.2.1"]),
        ("gone", "A", ["gone > gone.example."]),
        ("inner", "A", ["inner > web.service.consul.", "web > 10.1.1.1"]),
        ("to-ext", "A", ["to-ext > ext.service.weft.", *db]),
        ("me", "A", ["me > 10.0.0.1"]),
    ):
        for how in ({}, {"tcp": True}, {"use_edns": 0}, {"flags": 0}):
            found = await desk.ask(f"{name}.service.consul", kind, **how)
            assert (rcode(found), lines(found.answer)) == ("NOERROR", expected), (kind, how)
            assert found.flags & dns.flags.AA
            assert found.flags & dns.flags.RA


async def test_srv_response_includes_target_address_in_additional_section(desk: Desk) -> None:
    for name, expected in (
        ("ext", ["db > 192.0.2.1"]),
        ("www", ["www > edge.example.", "edge > 192.0.2.1"]),
        ("inner", ["web > 10.1.1.1"]),
        ("to-ext", ["ext > db.example.", "db > 192.0.2.1"]),
        ("gone", []),
    ):
        found = await desk.ask(f"{name}.service.consul", "SRV")
        assert lines(found.answer) == [f"{name} > 1 1 8080 {ADDRESSES[name].lower()}."]
        assert lines(found.additional) == expected


async def test_cname_chains_are_bounded_and_mesh_names_never_reach_recursor(desk: Desk) -> None:
    assert len((await desk.ask("ping.service.consul")).answer) == 2
    assert len((await desk.ask("ping.service.consul", "SRV")).additional) == 2
    assert lines((await desk.ask("dead.service.consul")).answer) == ["dead > nobody.service.consul."]
    assert lines((await desk.ask(f"hop{ALIAS_HOPS_MAX}.service.consul")).answer)[-1] == "hop0 > 10.1.1.2"
    assert len((await desk.ask("hop19.service.consul")).answer) == ALIAS_HOPS_MAX + 1
    assert not desk.outside.asked


async def test_large_srv_answer_is_truncated_on_udp_and_caps_recursor_lookups_on_tcp(desk: Desk) -> None:
    short = await desk.ask("hosts.service.consul", "SRV")
    assert short.flags & dns.flags.TC
    desk.outside.asked.clear()
    whole = await desk.ask("hosts.service.consul", "SRV", tcp=True)
    assert len(whole.answer[0]) == LOOKUPS_MAX + 6
    assert len(whole.additional) == len(desk.outside.asked) == LOOKUPS_MAX


async def test_ptr_query_for_unknown_address_goes_to_recursor(desk: Desk) -> None:
    assert lines((await desk.ask("7.2.0.192.in-addr.arpa", "PTR")).answer) == ["7 > far.example."]


@pytest.mark.invariant("origin")
@at_agent
async def test_near_agent_query_sorts_by_distance_from_forwarding_agent(desk: Desk) -> None:
    for _ in range(5):
        assert lines((await desk.ask("near.query.consul")).answer)[0] == "near > 10.2.0.7"


@at_agent
async def test_recursion_works_during_server_outage(desk: Desk) -> None:
    await desk.ask("ext.service.consul")
    desk.servers.status = 0
    assert lines((await desk.ask("ext.service.consul")).answer)[-1] == "db > 192.0.2.1"
    assert lines((await desk.ask("other.example")).answer) == ["other > 192.0.2.1"]
    assert rcode(await desk.ask("web.service.consul")) == "SERVFAIL"


@at_agent
async def test_rejected_token_does_not_leak_mesh_name_to_recursor(desk: Desk) -> None:
    desk.servers.status = 403
    assert rcode(await desk.ask("web.service.consul")) == "REFUSED"
    assert not desk.outside.asked
