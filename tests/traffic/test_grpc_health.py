"""Through an upstream, grpc.health.v1 speaks for the service."""

import asyncio
import gzip
from datetime import UTC, datetime, timedelta

import pytest

from sidecar.proxy import service_health
from tests.support.data_plane.ingress import definition, route, rule
from tests.support.data_plane.scripted import Calls, Peer, grpc, in_turn, refuses, serves, status_of
from tests.support.processes import free_port
from tests.support.protocols.wire import GOAWAY, HEAD_OK, TRAILERS_OK, dial, frame, u32

CHECK, WATCH = "/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"
SERVING, NOT_SERVING, SERVICE_UNKNOWN = 1, 2, 3
DEFAULTS = {"Kind": "service-defaults", "Name": "api", "Protocol": "grpc"}
SUBSETS = {
    "Kind": "service-resolver",
    "Name": "api",
    "DefaultSubset": "a",
    "Subsets": {it: {"Filter": f"Service.Meta.name == {it}"} for it in "ab"},
}


class Server(Peer):
    """Has gRPC's health service, and answers other calls with its name."""

    def __init__(self, name):
        super().__init__(None, self._answer, plain=True)
        self.name, self.statuses, self._watches = name, {"": SERVING}, []
        self.compresses = False

    @property
    def watches(self):
        return [it for it in self._watches if not it[0].closed and it[0].heard(it[1]).reset is None]

    def set(self, status):
        self.statuses[""] = status
        for it in self.watches:
            self._send_status(*it)

    def _answer(self, wire, sid):
        path, name = wire.heard(sid).blocks[0][":path"], wire.heard(sid).data[7:].decode()
        if path not in (CHECK, WATCH):
            serves(self.name)(wire, sid)
        elif path == CHECK and name not in self.statuses:
            refuses(5)(wire, sid)
        else:
            wire.headers(sid, (*HEAD_OK, ("served-by", self.name)))
            self._send_status(wire, sid, name)
            if path == CHECK:
                wire.headers(sid, TRAILERS_OK, end=True)
            else:
                self._watches.append((wire, sid, name))

    def _send_status(self, wire, sid, name):
        message = bytes((8, self.statuses.get(name, SERVICE_UNKNOWN)))
        message = gzip.compress(message) if self.compresses else message
        wire.data(sid, bytes((self.compresses,)) + u32(len(message)))
        wire.data(sid, message)


class Client(Calls):
    def _ask(self, path, name, **metadata):
        message = b"\n%c%b" % (len(name), name.encode()) if name else b""
        return self.begin(grpc(path, **metadata), b"\0" + u32(len(message)) + message)

    async def check(self, name="", **metadata):
        """The health as a number, or else the call's status as a text."""
        heard = await self.wire.over(self._ask(CHECK, name, **metadata))
        return heard.data[6] if heard.data else status_of(heard)

    async def watch(self, name="", **metadata):
        self._watch = self.wire.heard(self._ask(WATCH, name, **metadata))
        return await self.watched()

    async def watched(self, after_s=5):
        await asyncio.sleep(after_s)
        return [*self._watch.data[6::7], *([status_of(self._watch)] if self._watch.ended else [])]

    async def served_by(self):
        return {(await self.make()).data.decode() for _ in range(12)}


async def add_server(mesh, name):
    server = await Server(name).start()
    mesh.stack.callback(server.close)
    await mesh.start(definition("api", server.port) | {"ID": name, "Meta": {"name": name}})
    return server


async def connect(mesh):
    client = Client(await dial(mesh.port))
    mesh.stack.callback(client.wire.close)
    return client


async def start(mesh, names, *entries, upstream="api"):
    await mesh.write(DEFAULTS, *entries)
    servers = [await add_server(mesh, it) for it in names]
    await mesh.caller(upstream)
    return await connect(mesh), *servers


async def drain(mesh, name):
    await mesh.client.put(f"/v1/agent/service/maintenance/{name}-sidecar-proxy?enable=true&reason=draining")
    await mesh.write()


def permit(*permissions):
    return {
        "Kind": "service-intentions",
        "Name": "api",
        "Sources": [{"Name": "web", "Permissions": permissions}],
    }


@pytest.mark.parametrize("compresses", [False, True])
async def test_service_is_serving_while_any_instance_is(mesh, compresses):
    client, a, b = await start(mesh, "ab")
    a.compresses = b.compresses = compresses
    a.set(NOT_SERVING)
    assert {await client.check() for _ in range(12)} == {SERVING}
    assert await client.watch() == [SERVING]
    b.set(NOT_SERVING)
    assert await client.watched(0.1) == [SERVING, NOT_SERVING]
    assert await client.check() == NOT_SERVING
    a.set(SERVING)
    assert await client.watched(0.1) == [SERVING, NOT_SERVING, SERVING]


async def test_calls_avoid_an_instance_that_tells_an_open_watch_not_serving(mesh):
    client, a, b = await start(mesh, "ab")
    await client.watch()
    a.set(NOT_SERVING)
    assert await client.watched(0.1) == [SERVING]
    assert await client.served_by() == {"b"}
    client.wire.reset(1)
    await asyncio.sleep(0.1)
    assert await client.served_by() == {"a", "b"}
    web = mesh.engines["web"]
    assert not (a.watches or b.watches or web.health.calls or web.outbox.buffered)
    assert sum(sum(it.ended) for it in web.telemetry.all_series.values()) == 1 + 24


async def test_answer_is_for_the_name_that_was_asked(mesh):
    client, _, b = await start(mesh, "ab")
    b.statuses |= {"new": SERVING, "ill": NOT_SERVING}
    for _ in range(6):
        assert [await client.check(it) for it in ("new", "ill", "none")] == [SERVING, NOT_SERVING, "5"]
    assert [await client.watch(it) for it in ("new", "none")] == [[SERVING], [SERVICE_UNKNOWN]]


async def test_check_of_a_healthy_service_is_one_ordinary_call(mesh):
    client, a, b = await start(mesh, "ab")
    assert await client.check(x_user="ada") == SERVING
    assert [it["x-user"] for it in a.heads + b.heads] == ["ada"]
    assert client.wire.heard(1).blocks[0]["served-by"] in "ab"


async def test_hanging_instance_does_not_hold_up_an_answer(mesh):
    client, a, b = await start(mesh, "ab")
    a.answer = lambda *_: None
    assert {await client.check(grpc_timeout="1S") for _ in range(8)} == {SERVING}
    assert await client.watch() == [SERVING]
    assert not any(it.given_up for it in mesh.engines["a"].telemetry.all_series.values())
    b.answer = a.answer
    assert await client.check(grpc_timeout="1S") == "4"


async def test_server_without_health_service_is_unimplemented(mesh):
    client, a, b = await start(mesh, "ab")
    a.answer = b.answer = refuses(12)
    assert (await client.check(), await client.watch()) == ("12", ["12"])


async def test_watch_outlasts_all_instances_and_the_time_limits_of_routes(mesh):
    limits = {"Destination": {"RequestTimeout": "1s", "IdleTimeout": "1s"}}
    client, a = await start(mesh, "a", {"Kind": "service-router", "Name": "api", "Routes": [limits]})
    await client.watch()
    b = await add_server(mesh, "b")
    await drain(mesh, "a")
    assert await client.watched() == [SERVING] and not a.watches
    b.close()
    assert await client.watched() == [SERVING, NOT_SERVING]
    await drain(mesh, "b")
    assert await client.watched(30) == [SERVING, NOT_SERVING]
    await add_server(mesh, "c")
    await mesh.write()
    assert await client.watched(0.5) == [SERVING, NOT_SERVING, SERVING]


async def test_watch_leaves_a_connection_that_the_server_wants_to_close(mesh):
    client, a = await start(mesh, "a")
    await client.watch()
    ((old, sid, _),) = a.watches
    old.send(frame(GOAWAY, 0, 0, u32(sid) + u32(0)))
    assert await client.watched() == [SERVING]
    assert old.closed and len(a.watches) == 1


async def test_instance_name_gets_its_own_answer_and_does_not_hold_up_the_drain(mesh):
    client, a, _ = await start(mesh, "ab", upstream="api/a")
    a.set(NOT_SERVING)
    assert (await client.check(), await client.watch()) == (NOT_SERVING, [NOT_SERVING])
    await drain(mesh, "a")
    assert await client.watched(1.5) == [NOT_SERVING, "1"] and not a.watches


async def test_watch_does_not_hold_up_its_own_sidecar(mesh, virtual_clock):
    client, _ = await start(mesh, "a")
    await client.watch()
    with virtual_clock.within(1):
        await mesh.engines["web"].drain(30)


@pytest.mark.parametrize(
    ("entry", "status"),
    [
        (
            {"Kind": "service-splitter", "Splits": [{"Weight": 99}, {"Weight": 1, "ServiceSubset": "b"}]},
            SERVING,
        ),
        (SUBSETS | {"Failover": {"a": {"ServiceSubset": "b"}}}, SERVING),
        ({"Match": {"GRPC": {"Service": "shop.Cart"}}}, SERVING),
        ({"Match": {"HTTP": {"Header": [{"Name": "x-debug", "Present": True}]}}}, NOT_SERVING),
    ],
    ids=["split", "fail-over", "another method", "another caller's header"],
)
async def test_only_instances_count_that_the_caller_would_use(mesh, entry, status):
    client, a, _ = await start(mesh, "ab", SUBSETS)
    a.set(NOT_SERVING)
    assert await client.watch() == [NOT_SERVING]
    if "Match" in entry:
        entry = {"Kind": "service-router", "Routes": [entry | {"Destination": {"ServiceSubset": "b"}}]}
    await mesh.write(entry | {"Name": "api"})
    assert (await client.watched())[-1] == await client.check() == status


async def test_watch_works_through_more_instances_than_it_asks_at_a_time(mesh, monkeypatch):
    monkeypatch.setattr(service_health, "INSTANCES_MAX", 2)
    client, *servers = await start(mesh, "abcd")
    for it in servers:
        it.set(NOT_SERVING)
    assert await client.watch() == [NOT_SERVING]
    assert sum(len(it.watches) for it in servers) == 2
    next(it for it in servers if not it.watches).set(SERVING)
    assert await client.watched(20) == [NOT_SERVING, SERVING]


async def test_visitor_of_an_ingress_watches_one_instance_and_steers_nobody(mesh):
    _, *servers = await start(mesh, "ab")
    mesh.port = free_port()
    listeners = [{"Name": "http", "Port": mesh.port, "Protocol": "http"}]
    await mesh.write({"Kind": "api-gateway", "Name": "edge", "Listeners": listeners}, route(rule("/", "api")))
    await mesh.start(
        {
            "Kind": "api-gateway",
            "Name": "edge",
            "ID": "edge",
            "Proxy": {"Config": {"bind_address": "127.0.0.1"}},
        }
    )
    client = await connect(mesh)
    await client.watch()
    (watched,) = (it for it in servers if it.watches)
    watched.set(NOT_SERVING)
    assert await client.watched() == [SERVING]
    assert {await client.check() for _ in range(8)} == {SERVING}
    assert await client.served_by() == {"a", "b"}


async def test_denied_caller_learns_nothing(mesh):
    client, a, b = await start(mesh, "ab")
    await client.watch()
    await mesh.write(permit() | {"Sources": [{"Name": "web", "Action": "deny"}]})
    assert await client.watched(0.1) == [SERVING, "7"]
    for status in SERVING, NOT_SERVING:
        a.set(status)
        b.set(status)
        assert (await client.check(), await client.watch()) == ("7", ["7"])


async def test_caller_that_may_call_a_method_may_ask_for_health(mesh):
    allow = {"Action": "allow", "GRPC": {"Service": "shop.Cart", "Method": "Get"}}
    client, _ = await start(mesh, "a", permit(allow, {"Action": "deny", "HTTP": {"PathPrefix": "/"}}))
    assert (await client.check(), await client.watch()) == (SERVING, [SERVING])
    assert "permission 1 of" in (await client.make()).blocks[-1]["grpc-message"]


async def test_request_that_is_too_long_to_copy_goes_to_one_instance(mesh):
    client, a, b = await start(mesh, "ab")
    assert await client.status(grpc(CHECK), b"x" * 5000) == "5"
    assert [len(it.data) for it in a.seen + b.seen] == [5000]


async def test_refusal_of_one_instance_does_not_stop_a_client(mesh):
    client, a, b = await start(mesh, "ab")
    b.answer = in_turn(refuses(8), b.answer)
    assert await client.watch() == [SERVING]
    a.set(NOT_SERVING)
    assert await client.watched() == [SERVING]
    a.answer, b.answer = refuses(7), refuses(12)
    assert [await client.watch() for _ in range(4)] == [["12"]] * 4


async def test_each_client_calls_only_instances_that_serve_the_name_it_watches(mesh):
    first, a, b = await start(mesh, "ab")
    second, plain = await connect(mesh), await connect(mesh)
    a.statuses["cart"] = b.statuses["till"] = SERVING
    assert await first.watch("cart") == await second.watch("till") == [SERVING]
    assert [await it.served_by() for it in (first, second, plain)] == [{"a"}, {"b"}, {"a", "b"}]


async def test_watching_client_leaves_a_split_while_it_does_not_serve(mesh):
    splits = [{"Weight": 50, "ServiceSubset": it} for it in "ab"]
    client, a, _ = await start(
        mesh, "ab", SUBSETS, {"Kind": "service-splitter", "Name": "api", "Splits": splits}
    )
    await client.watch()
    for status, expected in (NOT_SERVING, {"b"}), (SERVING, {"a", "b"}):
        a.set(status)
        assert await client.watched(0.1) == [SERVING]
        assert await client.served_by() == expected


async def test_watch_says_at_once_that_the_last_instance_has_left(mesh):
    client, _ = await start(mesh, "a")
    await client.watch()
    await drain(mesh, "a")
    assert await client.watched(0.1) == [SERVING, NOT_SERVING]


async def test_fault_for_all_calls_spares_the_watch(mesh):
    ends_at = (datetime.now(UTC) + timedelta(minutes=30)).isoformat(timespec="seconds")
    fault = {"Name": "all", "EndsAt": ends_at, "Percent": 100, "Abort": {"HTTPStatus": 503}}
    client, _ = await start(mesh, "a", {"Kind": "service-faults", "Name": "api", "Faults": [fault]})
    assert (await client.watch(), await client.check()) == ([SERVING], "14")
