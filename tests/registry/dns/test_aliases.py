"""Old host names get the virtual address of their service."""

import dns.message

from registry.agent.sync.dns import RemoteAnswers
from registry.catalog.tables.virtual_addresses import enable_reuse_delay
from registry.dns.answer import AnswerOptions
from tests.support.control_plane.agent_dns import Agent, FakeServers
from tests.support.control_plane.catalog import MemoryCatalog, proxy, stamp
from tests.support.protocols.dns import Resolver, rcode, texts
from weft_cli.options.dns import parse_aliases

ALIASES = parse_aliases(["Old.example.=orders", "shop.local", "far.example=orders@west"], "--dns-alias")


def test_server_resolves_aliases_and_refuses_other_external_names():
    world = MemoryCatalog.set_up()
    world.do(enable_reuse_delay(stamp()))
    world.register(proxy("1", "orders"), proxy("2", "shop.local"))
    ask = Resolver(lambda: world.state, AnswerOptions(aliases=ALIASES)).ask
    assert texts(ask("old.EXAMPLE")) == ["240.0.0.1"]
    assert texts(ask("shop.local")) == texts(ask("shop.local.virtual.consul")) == ["240.0.0.2"]
    codes = [rcode(ask(name, "AAAA")) for name in ("old.example", "far.example", "other.example")]
    assert codes == ["NOERROR", "NXDOMAIN", "REFUSED"]


async def test_agent_resolves_alias_via_virtual_name_and_caches_it():
    servers = FakeServers()
    agent = Agent(servers)
    agent.answers = RemoteAnswers(servers, str, None, float, ALIASES)
    for servers.away in (False, True):
        assert str((await agent.ask("far.example")).answer[0]) == "far.example. 0 IN A 10.0.0.1"
    assert (
        str(dns.message.from_wire(servers.asked[0][0]).question[0].name) == "orders.virtual.west.peer.consul."
    )
    assert rcode(await agent.ask("old.example")) == "SERVFAIL"
