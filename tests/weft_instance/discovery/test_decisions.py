"""The cores of mesh discovery: what becomes of a client's registration."""

import json

import pytest

from weft.kernel.errors import UsageError
from weft_instance.discovery import registration, state, warm_up
from weft_instance.supervisor.instance import Instance, Upstream

OWN = registration.Own("web", "web-8080", (8080,), "127.0.0.1")
HOST = {"header": {"Host": ["vm1:8080"]}}


def read(own=OWN, **body):
    return registration.read_registration(registration.read_fields(json.dumps(body).encode()), own)


def test_checks_keep_the_ids_that_consul_gives_them():
    ttl = {"TTL": "5s"}
    assert [*read(id="x", check=ttl)[0].checks] == ["service:x"]
    assert [*read(Check={}, Checks=[ttl, ttl | {"check_id": "c"}])[0].checks] == ["service:web:1", "c"]
    assert [*read(ID="web-8080", Check=ttl)[0].checks] == ["service:web-8080:application"]


@pytest.mark.parametrize(
    ("given", "changed"),
    [
        ({"http": "http://vm1:8080/up?at=vm1:8080"}, {"http": "http://127.0.0.1:8080/up?at=vm1:8080"} | HOST),
        ({"http": "http://vm1:8080/", "header": {"host": ["a"]}}, {"http": "http://127.0.0.1:8080/"}),
        ({"http": "https://vm1:8080/"}, {"http": "https://127.0.0.1:8080/", "tlsservername": "vm1"} | HOST),
        ({"grpc": "[fd00::1]:8080/web"}, {"grpc": "127.0.0.1:8080/web", "tlsservername": "fd00::1"}),
        ({"tcp": ":8080"}, {"tcp": "127.0.0.1:8080"}),
        ({"tcp": "127.0.1.1:8080"}, {"tcp": "127.0.0.1:8080"}),
        ({"tcp": "[::1]:8080"}, {}),
        ({"http": "http://vm1:9090/"}, {}),
        ({"http": "http://[bad"}, {}),
    ],
)
def test_check_of_own_port_goes_to_loopback_and_cannot_deregister(given, changed):
    check = given | {"DeregisterCriticalServiceAfter": "1m"}
    ids = {"checkid": "c", "serviceid": "web-8080"}
    assert registration.adapt_check(registration.read_fields(json.dumps(check).encode()), "c", OWN) == (
        "c",
        given | changed | ids,
    )


def test_remote_registry_gets_only_the_checks_that_it_can_run():
    registered, dropped = read(OWN._replace(host=""), Checks=[{"TCP": "vm1:8080"}, {"TTL": "5s"}])
    assert ([*registered.checks], dropped) == (["service:web:2"], ["service:web:1"])


@pytest.mark.parametrize(
    "body",
    [{"ID": 1}, {"Tags": "a"}, {"Tags": [1]}, {"Meta": {"a": 1}}, {"Check": "x"}, {"Check": {"HTTP": 1}}],
    ids=str,
)
def test_field_of_wrong_type_is_refused(body):
    with pytest.raises(UsageError, match="Request decode failed"):
        read(**body)


def test_state_holds_only_within_its_scope_and_boot():
    saved = b"""{"version": 1, "scope": "s", "uptime_s": 90.5,
        "address": "127.0.0.1:8510", "ports": {"db": 61000},
        "registered": {"id": "x", "tags": ["a"], "meta": {"k": "v"}, "checks": {"c": {"ttl": "5s"}}}}"""
    restored = state.restore(saved, "s", 100)
    assert (restored.ports, restored.registered.tags) == ({"db": 61000}, ("a",))
    assert state.restore(restored.to_json(), "s", 100) == restored
    for bad in (b"", b"\xff", saved.replace(b"61000", b"-1"), saved.replace(b'n": 1', b'n": 2')):
        assert state.restore(bad, "s", 100) == state.State(scope="s")
    assert state.restore(saved, "other", 100).ports == state.restore(saved, "s", 10).ports == {}


@pytest.mark.parametrize(
    ("events", "is_over"),
    [
        ("closed listens listens", False),
        ("listens registers listens", True),
        ("registers closed closed listens", True),
        ("listens waits listens", True),
        ("closed waits listens", False),
        ("listens registers listens closed listens", False),  # another process
        ("listens waits listens closed listens", False),
    ],
)
def test_warm_up_ends_with_the_registration_or_the_wait(events, is_over):
    warming = warm_up.WarmUp()
    now = 0.0
    for event in events.split():
        now += warm_up.WAIT_S if event == "waits" else 1
        if event == "registers":
            warming.on_registered()
        elif event != "waits":
            warming.on_check(now, is_listening=event == "listens")
    assert warming.is_over == is_over


def test_lasting_check_is_critical_unless_known_and_never_an_alias():
    checks = [{"CheckID": name, "TTL": "1h", "Status": "passing"} for name in "ab"] + [{"AliasService": "db"}]
    lasting = registration.lasting_checks(read(Checks=checks)[0], {"b": "warning"})
    assert [(it["checkid"], it["status"]) for it in lasting] == [("a", "critical"), ("b", "warning")]


@pytest.mark.parametrize(("is_given", "listed"), [(True, "10.0.0.1"), (False, "10.0.0.2")])
def test_own_address_is_listed_unless_one_is_given_and_never_moves_the_sidecar(is_given, listed):
    instance = Instance("web", "web", address="10.0.0.1", is_address_given=is_given, own_address="10.0.0.2")
    definition = instance.definition()
    assert (definition["Address"], definition["Connect"]["SidecarService"]["Address"]) == (listed, "10.0.0.1")


def test_options_win_over_what_discovery_adds():
    declared = (Upstream("a", 9001), Upstream("b", 61002))
    discovered = (Upstream("a", 61001), Upstream("d", 61003))
    instance = Instance(
        "web",
        "web",
        upstreams=declared,
        discovered=discovered,
        tags=("x",),
        own_tags=("y", "x"),
        meta=(("k", "1"),),
        own_meta=(("k", "2"), ("l", "2")),
    )
    assert instance.all_upstreams == (*declared, discovered[1])
    assert (instance.definition()["Tags"], instance.definition()["Meta"]) == (
        ["x", "y"],
        {"k": "1", "l": "2"},
    )
