"""The rules of xDS, for both variants."""

import pytest

from registry.ads.protocol import NAMES_MAX, Discovery, Request, TooManyNames, version_of
from registry.xds.names import CLUSTER, ENDPOINTS, LISTENER, ROUTE, SECRET

OLD = {
    CLUSTER: {"a": b"a"},
    ENDPOINTS: {"a": b"at a"},
    LISTENER: {"l": b"l"},
    ROUTE: {"in": b"allow", "out": b"to a"},
    SECRET: {"leaf": b"1"},
}
MOVED = OLD | {CLUSTER: {"b": b"b"}, ENDPOINTS: {"b": b"at b"}, ROUTE: {"in": b"allow", "out": b"to b"}}


class Client:
    def __init__(self, is_delta):
        self.is_delta = is_delta
        self.server = Discovery(is_delta=is_delta, urgent=["in"])
        self.names, self.last = {}, {}

    def ask(self, kind, *names):
        old, new = self.names.get(kind, set()), set(names)
        self.names[kind] = new
        self.server.receive(Request(kind, "", None, *((new - old, old - new) if self.is_delta else (new,))))
        return self.read()

    def answer(self, kind, error=None, nonce=""):
        names = () if self.is_delta else self.names[kind]
        self.server.receive(Request(kind, nonce or self.last[kind].nonce, error, names))
        return self.read()

    def change(self, snapshot):
        self.server.use(snapshot)
        return self.read()

    def read(self):
        sent = {it.type_url: it for it in self.server.responses()}
        self.last |= sent
        return {kind: it.resources for kind, it in sent.items()}


@pytest.fixture(params=["delta", "state of the world"])
def client(request):
    return Client(request.param == "delta")


@pytest.fixture
def envoy(client):
    client.change(OLD)
    for kind, resources in OLD.items():
        assert client.ask(kind, *(() if kind in (CLUSTER, LISTENER) else resources)) == {kind: resources}
        assert client.answer(kind) == {}
    return client


def test_what_is_not_there_yet_gets_silence(client):
    assert client.ask(CLUSTER) == client.ask(SECRET, "leaf") == client.ask("unknown") == {}
    assert client.change({CLUSTER: {}, SECRET: {}}) == {CLUSTER: {}}
    assert client.change(OLD) == {SECRET: {"leaf": b"1"}}


def test_a_changed_cluster_gets_its_endpoints_again(envoy):
    assert envoy.change(OLD) == {}
    sent = envoy.change(OLD | {CLUSTER: {"a": b"new"}})
    assert list(sent.items()) == [(CLUSTER, {"a": b"new"}), (ENDPOINTS, OLD[ENDPOINTS])]


def test_a_route_moves_after_the_new_cluster_is_warm_and_before_the_old_one_goes(envoy):
    assert envoy.change(MOVED) == {CLUSTER: {"b": b"b"} | ({} if envoy.is_delta else OLD[CLUSTER])}
    assert not envoy.last[CLUSTER].removed
    assert envoy.ask(ENDPOINTS, "a", "b") == {ENDPOINTS: {"b": b"at b"}}
    assert envoy.answer(CLUSTER) == {ROUTE: {"out": b"to b"}}
    assert "a" not in envoy.answer(ROUTE)[CLUSTER] and envoy.last[CLUSTER].removed == ("a",)


def test_a_denial_does_not_wait_for_a_cluster(envoy):
    assert envoy.change(MOVED | {ROUTE: {"in": b"deny", "out": b"to b"}})[ROUTE] == {"in": b"deny"}


def test_a_cluster_that_goes_while_it_warms_still_gets_endpoints(envoy):
    envoy.change(MOVED)
    envoy.change(OLD)
    assert envoy.ask(ENDPOINTS, "a", "b") == {ENDPOINTS: {"b": b"at b"}}


def test_a_refused_route_keeps_its_old_cluster(envoy):
    envoy.change(MOVED)
    envoy.answer(CLUSTER)
    assert envoy.answer(ROUTE, "no") == {}


def test_changes_fold_until_the_right_nonce_comes(envoy):
    stale = envoy.last[SECRET].nonce
    sent = [envoy.change(OLD | {SECRET: {"leaf": it}}) for it in (b"2", b"3", b"4")]
    assert sent == [{SECRET: {"leaf": b"2"}}, {}, {}]
    assert envoy.answer(SECRET, "late", stale) == {} and not list(envoy.server.refusals())
    assert envoy.answer(SECRET) == {SECRET: {"leaf": b"4"}}


def test_a_refused_resource_is_singled_out_and_not_repeated(envoy):
    envoy.change(OLD | {ROUTE: {"in": b"deny", "out": b"bad"}})
    assert envoy.answer(ROUTE, "wrong") == {ROUTE: {"in": b"deny"}}
    assert envoy.answer(ROUTE) == {ROUTE: {"out": b"bad"}}
    assert envoy.answer(ROUTE, "wrong\nregex") == {}
    assert envoy.change(OLD | {ROUTE: {"in": b"allow", "out": b"bad"}}) == {ROUTE: {"in": b"allow"}}
    envoy.answer(ROUTE)
    assert list(envoy.server.refusals()) == ["route out: wrong regex"]
    envoy.change(OLD)
    envoy.answer(ROUTE)
    assert not list(envoy.server.refusals())


def test_a_refusal_ends_with_its_resource(envoy):
    envoy.change(OLD | {LISTENER: {"l": b"l", "m": b"bad"}})
    assert envoy.answer(LISTENER, "port taken") == {} and list(envoy.server.refusals())
    envoy.change(OLD)
    envoy.answer(LISTENER)
    assert not list(envoy.server.refusals())


def test_no_names_means_none_after_a_name(client):
    client.change(OLD)
    client.ask(LISTENER, "l")
    client.answer(LISTENER)
    assert client.ask(LISTENER) == client.change(OLD | {LISTENER: {"l": b"l", "m": b"m"}}) == {}
    assert client.ask(LISTENER, "l") == {LISTENER: {"l": b"l"}}


def test_the_wildcard_survives_a_name(envoy):
    if envoy.ask(LISTENER, "*", "l"):
        envoy.answer(LISTENER)
    assert "m" in envoy.change(OLD | {LISTENER: {"l": b"l", "m": b"m"}})[LISTENER]


def test_a_reconnect_gets_the_differences_and_all_endpoints():
    client = Client(is_delta=True)
    client.server.receive(Request(LISTENER, held={"l": version_of(b"l"), "gone": "1"}))
    client.server.receive(Request(ENDPOINTS, subscribe=["a"], held={"a": version_of(b"at a")}))
    client.server.receive(Request(SECRET, subscribe=["leaf"], held={"leaf": "old"}))
    assert client.change(OLD) == {LISTENER: {}, ENDPOINTS: OLD[ENDPOINTS], SECRET: OLD[SECRET]}
    assert client.last[LISTENER].removed == ("gone",)


def test_names_are_bounded(client):
    client.ask(ROUTE, *map(str, range(NAMES_MAX)))
    with pytest.raises(TooManyNames):
        client.ask(ROUTE, *map(str, range(NAMES_MAX + 1)))
