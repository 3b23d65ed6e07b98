"""What a plan says about ports, authorisers and a gateway's filters."""

from registry.changes.guards import changed_effects, unknown_ports
from registry.config_entries.kinds import entry_of
from tests.support.ingress import definition, gateway, listener, route, rule
from tests.support.registry import running_registry


def test_a_guard_that_begins_or_ends_is_told_and_one_that_stays_is_not():
    redirecting = listener(80, RedirectToHTTPS=True)
    old = entry_of(gateway(redirecting, ExtAuthz={"Service": "auth"}))
    new = entry_of(gateway(redirecting, ProxyProtocolFrom=["10.0.0.5"]))
    assert [text for _, text in changed_effects(old, new)] == [
        "from now on, only 10.0.0.5 may connect, and must send a PROXY header",
        "no longer true: auth must allow each request",
    ]


def test_a_second_exempt_rule_is_told_too():
    exempt = rule(ExtAuthz={"Disabled": True})
    ((place, _),) = changed_effects(entry_of(route(rule(), exempt)), entry_of(route(exempt, exempt)))
    assert place == "Rules[0].Filters.ExtAuthz"


async def test_a_misspelt_port_is_told_to_those_who_may_read_the_service():
    async with running_registry() as client:
        await client.put("/v1/agent/service/register", definition("web", http=80, grpc=90))
        state = client.registry.log.view()
    entry = entry_of(route({"Services": [{"Name": "web", "Port": it} for it in ("grpc", "gprc")]}))
    assert list(unknown_ports(state, entry, lambda _: True)) == [
        ("Rules[0].Services[1]", "no instance of web has a port gprc (there are: grpc, http)")
    ]
    assert not list(unknown_ports(state, entry, lambda _: False))
