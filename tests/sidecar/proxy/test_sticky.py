"""A visitor's first request gets every cookie, and ends where the later ones do."""

import dataclasses

import pytest

from sidecar.config.snapshot import Route, Split, Upstream
from sidecar.config.traffic import HashInput, HashKind, HeaderEdits, RetryOn
from sidecar.explain.decisions import build_request, explain_outbound
from tests.sidecar.proxy.engine_with_peers import NEVER_EJECT, on, world
from tests.sidecar.proxy.two_subsets import V1, V2
from tests.support.data_plane.proxy_engines import LOOPBACK, outbound_port
from tests.support.data_plane.scripted import Calls, Peer, answers, get, grpc, serves, silent
from tests.support.protocols.wire import dial

__all__ = ["world"]
USER = HashInput(HashKind.HEADER, "x-user")
SOURCE = HashInput(HashKind.SOURCE)
HALVES = Split(5000, V1), Split(5000, V2)


def read(name, **more):
    return HashInput(HashKind.COOKIE, name, **more)


def made(name, **more):
    return read(name, cookie_generate=True, **more)


def cookies_of(heard):
    return [value.partition(";")[0] for name, value in heard.fields if name == "set-cookie"]


def names_of(heard):
    return [it.partition("=")[0] for it in cookies_of(heard)]


async def two_versions(world, route, hashed, answer=serves, **settings):
    """Calls to two versions with three instances each, which answer with their ids."""
    targets = {}
    for subset in ("v1", "v2"):
        peers = [await Peer(world.mesh, answer(f"orders-{subset}-{at}")).start() for at in range(3)]
        world.peers += peers
        chosen = {"balance": "ring_hash", "hash": hashed, "ejection": NEVER_EJECT, **settings}
        target = world.mesh.target("orders", [it.port for it in peers], subset, **chosen)
        targets[target.id] = target
    upstreams = {"orders": Upstream("orders", LOOPBACK, (route,), V1)}
    snapshot = dataclasses.replace(world.mesh.snapshot("web"), upstreams=upstreams, targets=targets)
    world.engine = await world.mesh.engine(snapshot)
    world.wires.append(await dial(outbound_port(world.engine)))
    return Calls(world.wires[-1])


def change_target(world, target_id, **changes):
    snapshot = world.engine.snapshot
    changed = {target_id: dataclasses.replace(snapshot.targets[target_id], **changes)}
    world.engine.swap_snapshot(dataclasses.replace(snapshot, targets={**snapshot.targets, **changed}))


POLICIES = {
    "two names": ((made("side"),), (made("seat"),), ["side", "seat"]),
    "one name": ((made("id"),), (made("id"),), ["id"]),
    "only the split reads": ((read("id"),), (made("id"),), ["id"]),
    "only the target reads": ((made("id"),), (read("id"),), ["id"]),
    "beside a header": ((made("id"),), (USER, made("id")), ["id"]),
    "beside the address": ((made("side"), SOURCE), (SOURCE, made("seat")), ["side", "seat"]),
    "several cookies": ((made("a"), made("b")), (made("c"), made("a")), ["a", "b", "c"]),
    "after a terminal one": ((made("a", terminal=True), made("b")), (made("c"),), ["a", "c"]),
}


@pytest.mark.parametrize(("sticky", "hashed", "names"), POLICIES.values(), ids=POLICIES)
async def test_first_request_ends_where_those_with_its_cookies_do(world, sticky, hashed, names):
    calls = await two_versions(world, Route("r", HALVES, sticky=sticky), hashed)
    for user in range(20):
        first = await calls.make(get(x_user=user))
        assert names_of(first) == names
        later = await calls.make(get(x_user=user, cookie="; ".join(cookies_of(first))))
        assert (later.data, cookies_of(later)) == (first.data, [])


def sets_session(_name):
    return lambda wire, sid: wire.headers(sid, ((":status", "200"), ("set-cookie", "session=1")), end=True)


@pytest.mark.parametrize(
    ("edits", "others"),
    [
        (HeaderEdits(), ["session"]),
        (HeaderEdits(remove=("set-cookie",)), []),
        (HeaderEdits(set=(("set-cookie", "banner=1"),)), ["banner"]),
    ],
)
async def test_cookies_survive_those_of_the_application_and_the_route(world, edits, others):
    route = Route("r", HALVES, sticky=(made("side"),), response_headers=edits)
    calls = await two_versions(world, route, (made("seat"),), sets_session)
    assert names_of(await calls.make(get())) == [*others, "side", "seat"]


@pytest.mark.parametrize("fields", [get(), grpc()], ids=["http", "grpc"])
@pytest.mark.parametrize("answer", [silent, answers(503)], ids=["timed out", "retried in vain"])
async def test_error_reply_sets_each_cookie_once(world, fields, answer):
    retry = on(RetryOn.GATEWAY_ERROR)
    route = Route("r", HALVES, sticky=(made("side"),), timeout_s=0.2, retry=retry)
    calls = await two_versions(world, route, (made("seat"),), lambda _: answer)
    assert names_of(await calls.make(fields)) == ["side", "seat"]


@pytest.mark.parametrize("balance", ["ring_hash", "maglev"])
@pytest.mark.parametrize("failover", [{}, {"failover": (V2,), "proportional_failover": True}], ids=str)
async def test_retry_goes_to_the_instance_that_inherits_the_user(world, balance, failover):
    route = Route("r", (Split(1, V1),), retry=on(RetryOn.GATEWAY_ERROR))
    calls = await two_versions(world, route, (USER,), balance=balance)
    change_target(world, V1, **failover)
    served = [(await calls.make(get(x_user=user))).data for user in range(40)]
    users = [user for user, by in enumerate(served) if by == b"orders-v1-0"][:8]
    world.peers[0].answer = answers(503)
    retried = [(await calls.make(get(x_user=user))).data for user in users]
    change_target(world, V1, instances=world.engine.snapshot.targets[V1].instances[1:])
    assert [(await calls.make(get(x_user=user))).data for user in users] == retried


async def test_user_keeps_to_the_explained_instance_of_a_failover_target(world):
    calls = await two_versions(world, Route("r", (Split(1, V1),)), (USER,))
    change_target(world, V1, instances=(), failover=(V2,))
    snapshot = world.engine.snapshot
    for user in range(20):
        head = build_request("GET", "/", [("x-user", str(user))], "orders")
        chosen = explain_outbound(snapshot, snapshot.upstreams["orders"], head).statuses[V2].chosen
        assert chosen == "dc1/n/" + (await calls.make(get(x_user=user))).data.decode()
