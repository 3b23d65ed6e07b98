"""What a change of an allow-list or of one guarding value reports, and which settings count as ignored."""

import pytest

from registry.changes.access.compare import access_changes
from registry.changes.access.finding import Level, format_findings
from registry.changes.ignored import ignored_settings
from registry.config_entries.kinds import entry_from_json
from tests.support.control_plane.catalog import MemoryCatalog
from tests.support.control_plane.proxy_world import put
from weft.kernel.steps import run_steps

API = {"Name": "api", "Hosts": ["api.a.test"], "Ports": [443], "Sources": ["web"]}
WEAKENS = "this weakens the egress allow-list with a rule for "
OPENS = "this opens the egress allow-list to all ports or services for api.a.test"


def findings(kind, name, old, new, level=Level.WARNING):
    """None stands for no entry."""
    worlds = MemoryCatalog.set_up(), MemoryCatalog.set_up()
    for world, fields in zip(worlds, (old, new), strict=True):
        if fields is not None:
            put(world, kind, name, **fields)
    found = run_steps(access_changes(*(it.state for it in worlds), [(kind, name)], False))
    return format_findings(found, level)


def allowing(*hosts, **more):
    return {"Rules": [API, {"Name": "more", "Hosts": list(hosts), **more}]}


@pytest.mark.parametrize(
    ("lax", "warning"),
    [
        (None, "this removes the egress allow-list for all services"),
        ({"Rules": [API], "DefaultAllow": True}, "this removes the egress allow-list for all services"),
        (allowing("0.0.0.0/0"), WEAKENS + "0.0.0.0/0"),
        (allowing("0.0.0.0/0", Ports=[443], Sources=["web"]), WEAKENS + "0.0.0.0/0"),
        (allowing("::/0"), WEAKENS + "::/0"),
        (allowing("0.0.0.0/1", "128.0.0.0/1", "192.0.2.1"), WEAKENS + "0.0.0.0/1, 128.0.0.0/1"),
        (allowing("11.0.0.0/8", "12.0.0.0/8"), WEAKENS + "11.0.0.0/8, 12.0.0.0/8"),
        (allowing("*.com"), WEAKENS + "*.com"),
        ({"Rules": [API | {"Ports": []}]}, OPENS),
        ({"Rules": [API | {"Sources": []}]}, OPENS),
    ],
)
def test_opening_the_egress_allow_list_warns_but_closing_it_does_not(lax, warning):
    assert findings("egress", "global", {"Rules": [API]}, lax) == [warning]
    assert not findings("egress", "global", lax, {"Rules": [API]})


def test_new_egress_destination_is_a_note():
    change = "egress", "global", {"Rules": [API]}, allowing("*.b.test", "10.0.0.0/8", "192.0.2.0/24")
    assert not findings(*change)
    assert findings(*change, Level.OPENED) == ["this allows egress to *.b.test, 10.0.0.0/8, 192.0.2.0/24"]


def test_egress_rule_within_an_old_one_reports_nothing():
    change = "egress", "global", allowing("0.0.0.0/0", "*.test"), allowing("0.0.0.0/1", "a.b.test", Ports=[1])
    assert not findings(*change) + findings(*change, Level.OPENED)


@pytest.mark.parametrize("lax", [None, {}, {"Peering": {"MaxLeafAge": "2h"}}])
def test_raising_max_leaf_age_warns_but_lowering_it_does_not(lax):
    strict = {"Peering": {"MaxLeafAge": "1h"}}
    warning = "sidecars accept older certificates of peers with the new Peering.MaxLeafAge"
    assert findings("mesh", "mesh", strict, lax) == [warning]
    assert not findings("mesh", "mesh", lax, strict)


@pytest.mark.parametrize(
    ("field", "addresses", "warning"),
    [
        ("ProxyProtocolFrom", [], "this lets others than the load balancers connect to edge:80"),
        ("ProxyProtocolFrom", ["0.0.0.0/0"], "this lets others than the load balancers connect to edge:80"),
        ("TrustedProxies", ["0.0.0.0/0"], "this lets any client send its own x-forwarded-for at edge"),
    ],
)
def test_opening_a_gateway_to_all_addresses_warns(field, addresses, warning):
    listeners = [{"Name": "a", "Port": 80, "Protocol": "http"}]
    strict, wider, lax = (
        {"Listeners": listeners, field: it} for it in (["10.0.0.1"], ["10.0.0.0/8"], addresses)
    )
    assert findings("api-gateway", "edge", strict, lax) == [warning]
    assert not findings("api-gateway", "edge", lax, strict) + findings("api-gateway", "edge", strict, wider)


def test_field_that_is_declared_as_ignored_is_named_with_its_reason():
    entry = entry_from_json({"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_2"}}})
    assert list(ignored_settings(MemoryCatalog.set_up().state, entry, lambda _: True)) == [
        ("TLS.Incoming.TLSMinVersion", "has no effect: sidecars always use TLS 1.3")
    ]


def test_closing_egress_is_named_but_is_no_lost_guard():
    def closed(old, new):
        return findings("egress", "global", old, new, Level.STRICTER)

    for narrow in {}, {"Rules": [API | {"Ports": [8443]}]}:
        assert closed({"Rules": [API]}, narrow) == ["this ends or narrows egress to api.a.test"]
    assert closed({"DefaultAllow": True}, {}) == ["this ends egress to all hosts without a rule"]
    assert not closed({"Rules": [API]}, {"Rules": [{"Name": "wide", "Hosts": ["*.a.test"]}]})


TCP, HTTP = {"Protocol": "tcp"}, {"Protocol": "http"}


@pytest.mark.parametrize(
    ("kind", "name", "fields", "place"),
    [
        ("service-defaults", "orders", lambda it: it, "orders"),
        ("service-defaults", "orders", lambda it: {"Ports": [{"Name": "admin"} | it]}, "orders:admin"),
        ("proxy-defaults", "global", lambda it: {"Config": {"protocol": it["Protocol"]}}, "*"),
    ],
)
def test_tcp_loses_a_guard_after_http_and_is_a_note_after_no_protocol(kind, name, fields, place):
    http, tcp = fields(HTTP), fields(TCP)
    forged = f"forge x-forwarded-client-cert at {place}"
    assert findings(kind, name, http, tcp) == [f"this lets callers {forged}"]
    assert findings(kind, name, None, tcp, Level.OPENED) == [f"if it serves HTTP, callers can now {forged}"]
    for harmless in (None, tcp), (tcp, http), (http, None), (tcp, None):
        assert not findings(kind, name, *harmless)


def test_gateway_that_loses_tls_warns_but_another_name_or_root_does_not():
    def change(*services):
        old = {"Services": [{"Name": "pay", "CAFile": "/ca.pem", "SNI": "pay.test"}]}
        return "terminating-gateway", "out", old, {"Services": list(services)}

    assert findings(*change({"Name": "pay"})) == ["this removes TLS between the gateway out and pay"]
    assert not findings(*change({"Name": "new"}, {"Name": "pay", "CAFile": "/ca.pem"})) + findings(*change())
    other = change({"Name": "pay", "CAFile": "/other.pem"})
    assert findings(*other, Level.OPENED) == ["the gateway out trusts another CAFile for pay"]


def test_export_of_all_services_notes_only_the_callers_that_an_intention_allows():
    world, key = MemoryCatalog.set_up(), ("exported-services", "default")
    put(world, "service-intentions", "stock", Sources=[{"Name": "web", "Peer": "west", "Action": "allow"}])
    put(world, *key, Services=[{"Name": "orders", "Consumers": [{"Peer": "west"}]}])
    before = world.state
    put(world, *key, Services=[{"Name": "*", "Consumers": [{"Peer": "west"}]}])
    found = run_steps(access_changes(before, world.state, [key], True))
    assert [it[:3] for it in found] == [
        (Level.OPENED, "this exports", "* to west"),
        (Level.OPENED, "this allows", "web@west → stock"),
    ]
