"""An agent's DNS: what a server is asked, what is told again, and what never mixes."""

import asyncio
from typing import Any

import dns.flags
import dns.message
import dns.rcode
import pytest

from registry.agent.sync.dns import STALE_MAX_S, ForwardingResolver, RemoteAnswers
from registry.dns.message import Transport
from registry.dns.resolver import Forward
from tests.support.control_plane.agent_dns import Agent, FakeServers

MEMBER = "r1.cache.instance.consul"


def address(message: dns.message.Message) -> str:
    return str(message.answer[0][0])


async def test_each_query_is_forwarded_with_zeroed_id() -> None:
    servers = FakeServers()
    agent = Agent(servers)
    assert [address(await agent.ask("web.service.consul")) for _ in range(2)] == ["10.0.0.1", "10.0.0.2"]
    wire, transport, token = servers.asked[0]
    assert (dns.message.from_wire(wire).id, transport, token) == (0, "udp", "one")


async def test_response_preserves_query_name_case() -> None:
    answer = await Agent(FakeServers()).ask("wEb.SerVice.Consul")
    assert answer.question[0].name.to_text() == "wEb.SerVice.Consul."
    assert answer.answer[0].name.to_text() == "wEb.SerVice.Consul."


async def test_answer_is_cached_for_its_ttl() -> None:
    servers = FakeServers(ttl_s=10)
    agent = Agent(servers)
    first = await agent.ask("web.service.consul")
    agent.now += 9
    assert address(await agent.ask("WEB.service.consul")) == address(first)
    agent.now += 2
    assert address(await agent.ask("web.service.consul")) != address(first)


async def test_stale_answers_are_served_for_a_day_during_outage() -> None:
    servers = FakeServers()
    agent = Agent(servers)
    first = address(await agent.ask("web.service.consul"))
    servers.away = True
    assert address(await agent.ask("web.service.consul")) == first
    assert (await agent.ask("other.service.consul")).rcode() == dns.rcode.SERVFAIL
    agent.now += STALE_MAX_S + 1
    assert (await agent.ask("web.service.consul")).rcode() == dns.rcode.SERVFAIL


async def test_instance_name_in_constant_use_never_waits_for_a_silent_server(virtual_clock):
    servers = FakeServers()
    agent = Agent(servers)
    first = address(await agent.ask(MEMBER))
    servers.away, servers.delay_s = True, 4
    for _ in range(60):
        with virtual_clock.within(0.01):
            assert address(await agent.ask(MEMBER)) == first
        agent.now += 2
        await asyncio.sleep(2)
    assert len(servers.asked) == 1 + 30, "one refresh at a time"
    await agent.answers.close()


async def test_background_refresh_picks_up_a_new_address_and_a_deleted_token():
    servers = FakeServers()
    agent = Agent(servers)
    assert [address(await agent.ask(MEMBER)) for _ in range(2)] == ["10.0.0.1"] * 2
    await asyncio.sleep(0.1)
    servers.status = 403
    assert address(await agent.ask(MEMBER)) == "10.0.0.2"
    await asyncio.sleep(0.1)
    assert (await agent.ask(MEMBER)).rcode() == dns.rcode.REFUSED


@pytest.mark.parametrize(
    ("name", "rcode", "pause_s"),
    [
        (MEMBER, dns.rcode.NOERROR, 5),
        (MEMBER, dns.rcode.NXDOMAIN, 0),
        ("instance.service.consul", dns.rcode.NOERROR, 0),
    ],
)
async def test_idle_missing_and_service_names_wait_for_the_server(name, rcode, pause_s):
    servers = FakeServers(rcode=rcode)
    agent = Agent(servers)
    await agent.ask(name)
    servers.rcode = dns.rcode.NOERROR
    agent.now += pause_s
    assert address(await agent.ask(name)) == "10.0.0.2"


@pytest.mark.invariant("caches")
async def test_cache_is_keyed_by_token_transport_and_query_options() -> None:
    servers = FakeServers(ttl_s=1000)
    agent = Agent(servers)
    seen = [address(await agent.ask("web.service.consul"))]
    agent.token = "two"
    seen.append(address(await agent.ask("web.service.consul")))
    seen.append(address(await agent.ask("web.service.consul", Transport.TCP)))
    seen.append(address(await agent.ask("web.service.consul", use_edns=0, payload=1232)))
    seen.append(address(await agent.ask("web.service.consul", use_edns=0, payload=4096)))
    seen.append(address(await agent.ask("web.service.consul", flags=0)))
    assert len(set(seen)) == 6


async def test_deleted_token_gets_refused_rcode() -> None:
    assert (await Agent(FakeServers(status=403)).ask("web.service.consul")).rcode() == dns.rcode.REFUSED


@pytest.mark.invariant("rights")
async def test_rejected_token_gets_no_cached_answer_during_outage() -> None:
    servers = FakeServers()
    agent = Agent(servers)
    await agent.ask("web.service.consul")
    servers.status = 403
    assert (await agent.ask("web.service.consul")).rcode() == dns.rcode.REFUSED
    servers.away = True
    assert (await agent.ask("web.service.consul")).rcode() == dns.rcode.SERVFAIL


@pytest.mark.parametrize("status", [500, 429])
async def test_server_error_becomes_servfail(status: int) -> None:
    assert (await Agent(FakeServers(status=status)).ask("web.service.consul")).rcode() == dns.rcode.SERVFAIL


async def test_external_names_go_to_recursors_if_configured() -> None:
    class Recursors:
        async def answer(self, asked: Forward) -> bytes:
            answer = dns.message.make_response(
                dns.message.make_query(asked.query.question.name, "A", id=asked.query.id)
            )
            answer.set_rcode(dns.rcode.NXDOMAIN)
            return answer.to_wire()

    refused = FakeServers(rcode=dns.rcode.REFUSED)
    assert (await Agent(refused).ask("example.org")).rcode() == dns.rcode.REFUSED
    asked = await Agent(refused, Recursors()).ask("example.org")
    assert asked.rcode() == dns.rcode.NXDOMAIN
    own = await Agent(FakeServers(), Recursors()).ask("web.service.consul")
    assert own.flags & dns.flags.RA


async def test_query_waits_for_pending_local_registration_to_sync() -> None:
    servers: Any = FakeServers()

    class Own:
        has_pending_changes = True

        async def wait_for_sync(self) -> None:
            assert not servers.asked
            self.has_pending_changes = False

    agent, own = Agent(servers), Own()
    agent.answers = RemoteAnswers(servers, str, None, float, own=own)
    assert address(await agent.ask("web.service.consul")) == "10.0.0.1"
    assert not own.has_pending_changes


def test_malformed_query_is_handled_without_forwarding() -> None:
    dns_resolver = ForwardingResolver()
    assert dns_resolver.resolve(b"x", Transport.UDP) is None
    found = dns_resolver.resolve(b"\0\1\1\0" + b"\0\2" + b"\0" * 6, Transport.UDP)
    assert isinstance(found, bytes)
    assert dns.message.from_wire(found, ignore_trailing=True).rcode() == dns.rcode.FORMERR
