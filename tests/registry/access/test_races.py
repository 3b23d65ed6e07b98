"""Races pairs of writes. The outcome must be that of the two in the order in which they entered the log.

One write is held back after its handler has judged it, and just before its command is proposed. Meanwhile the
other one runs. Their statuses and all that they leave are compared with a run of one after the other.
"""

import json
import random
import re
import time
import uuid
from collections.abc import Callable
from itertools import count, product
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest

from registry.catalog import apply
from registry.replica import attempts
from registry.replica.audit_context import AUDIT_TRAIL
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, guarded_registry
from tests.support.control_plane.mixed_versions import beside_previous_release
from tests.support.identity.tokens import public_pem, token

SEEDS = 3
PAIRS_PER_SEED = 4
RULES = """
acl = "write"
node "NAME" { policy = "read" }
key_prefix "NAME" { policy = "write" }
query "NAME" { policy = "write" }
service "NAME" { policy = "write" intentions = "write" }
"""
JWT = {
    "JWTValidationPubKeys": [public_pem("p256")],
    "JWTSupportedAlgs": ["ES256"],
    "BoundAudiences": ["weft"],
}
_NUMBERS = count(1000)
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_VARYING = {"CreateIndex", "ModifyIndex", "CreateTime", "CreatedAt", "UpdatedAt", "ExpirationTime", "Hash"}


class World(NamedTuple):
    """The objects of one run, which all bear its `name`. A team's token, `writer`, may write most of them."""

    name: str
    policy: str
    role: str
    writer: dict[str, Any]
    other: dict[str, Any]  # a token that is only written
    rule: str
    query: str
    intention: dict[str, Any]

    @property
    def exact(self) -> str:
        return f"connect/intentions/exact?source=web&destination={self.name}"

    def instance(self, service: str, **node: object) -> dict[str, object]:
        return {"Node": self.name, "Service": {"ID": "a", "Service": service, "Port": 2}, **node}


async def make_world(api: Guarded) -> World:
    name = f"world-{next(_NUMBERS)}"

    async def make(path: str, body: object, method: str = "PUT") -> Any:
        return await api.told(method, f"/v1/{path}", body)

    policy = await make("acl/policy", {"Name": name, "Rules": RULES.replace("NAME", name)})
    role = await make("acl/role", {"Name": name, "Policies": [{"Name": name}]})
    team = await make("acl/token", {"Description": name, "Roles": [{"Name": name}]})
    other = await make("acl/token", {"Description": name, "Policies": [{"Name": name}]})
    await make("acl/auth-method", {"Name": name, "Type": "jwt", "Config": JWT})
    rule = await make("acl/binding-rule", {"AuthMethod": name, "BindType": "service", "BindName": name})
    await make(
        "catalog/register", {"Node": name, "Address": "10.0.0.1", "Service": {"ID": "a", "Service": name}}
    )
    await make("config", {"Kind": "service-defaults", "Name": name, "Ports": [{"Name": "a"}]})
    query = await make("query", {"Name": name, "Service": {"Service": name}}, "POST")
    exact = f"connect/intentions/exact?source=web&destination={name}"
    await make(exact, {"Action": "allow"})
    intention = await make(exact, None, "GET")
    return World(name, policy["ID"], role["ID"], team, other, rule["ID"], query["ID"], intention)


class Write(NamedTuple):
    subject: str  # writes of one subject read or change the same rows
    method: str
    path: Callable[[World], str]
    body: Callable[[World], object] = lambda _: None
    is_teams: bool = True  # else the operator sends it

    async def send(self, api: Guarded, world: World) -> int:
        secret = world.writer["SecretID"] if self.is_teams else MANAGEMENT
        status, _ = await api.call(self.method, f"/v1/{self.path(world)}", self.body(world), secret)
        return status


def operators(*fields: Any) -> Write:
    return Write(*fields)._replace(is_teams=False)


def other_token(world: World) -> str:
    return f"acl/token/{world.other['AccessorID']}"


def login(world: World) -> dict[str, str]:
    return {"AuthMethod": world.name, "BearerToken": token({"iat": int(time.time()), "aud": "weft"})}


RIGHTS = "rights"
WRITES = {
    "delete the writer's token": operators(RIGHTS, "DELETE", lambda w: f"acl/token/{w.writer['AccessorID']}"),
    "take the writer's role": operators(
        RIGHTS, "PUT", lambda w: f"acl/token/{w.writer['AccessorID']}", lambda w: {"Description": w.name}
    ),
    "delete the role": operators(RIGHTS, "DELETE", lambda w: f"acl/role/{w.role}"),
    "rename the role": operators(
        RIGHTS,
        "PUT",
        lambda w: f"acl/role/{w.role}",
        lambda w: {"Name": f"{w.name}-b", "Policies": [{"ID": w.policy}]},
    ),
    "empty the role": Write(
        RIGHTS, "PUT", lambda w: f"acl/role/{w.role}", lambda _: {"Description": "empty"}
    ),
    "delete the policy": operators(RIGHTS, "DELETE", lambda w: f"acl/policy/{w.policy}"),
    "narrow the policy": operators(
        RIGHTS, "PUT", lambda w: f"acl/policy/{w.policy}", lambda w: {"Name": w.name, "Rules": 'acl = "read"'}
    ),
    "delete oneself": Write(RIGHTS, "DELETE", lambda w: f"acl/token/{w.writer['AccessorID']}"),
    "write a key": Write("key", "PUT", lambda w: f"kv/{w.name}", lambda _: "a"),
    "create a key": Write("key", "PUT", lambda w: f"kv/{w.name}?cas=0", lambda _: "b"),
    "write in a transaction": Write(
        "key", "PUT", lambda _: "txn", lambda w: [{"KV": {"Verb": "set", "Key": w.name}}]
    ),
    "make a token": Write("token", "PUT", lambda _: "acl/token", lambda w: {"Description": w.name}),
    "clone a token": Write("token", "PUT", lambda w: f"{other_token(w)}/clone"),
    "strip a token": Write("token", "PUT", other_token, lambda w: {"Description": w.name}),
    "describe a token as read": Write(
        "token",
        "PUT",
        lambda w: f"{other_token(w)}?cas={w.other['ModifyIndex']}",
        lambda w: {"Description": f"{w.name}!", "Policies": w.other["Policies"]},
    ),
    "delete a token": Write("token", "DELETE", other_token),
    "log in": operators("login", "POST", lambda _: "acl/login", login),
    "delete the binding rule": Write("login", "DELETE", lambda w: f"acl/binding-rule/{w.rule}"),
    "change the binding rule": Write(
        "login",
        "PUT",
        lambda w: f"acl/binding-rule/{w.rule}",
        lambda w: {"BindType": "service", "BindName": f"{w.name}-b"},
    ),
    "delete the auth method": Write("login", "DELETE", lambda w: f"acl/auth-method/{w.name}"),
    "deny": Write("intention", "PUT", lambda w: w.exact, lambda _: {"Action": "deny"}),
    "deny a port": Write("intention", "PUT", lambda w: w.exact, lambda _: {"Action": "deny", "Ports": ["a"]}),
    "allow as read": Write(
        "intention",
        "PUT",
        lambda w: f"{w.exact}&cas={w.intention['ModifyIndex']}",
        lambda _: {"Action": "allow", "Description": "mine"},
    ),
    "delete an intention as read": Write(
        "intention", "DELETE", lambda w: f"{w.exact}&cas={w.intention['ModifyIndex']}"
    ),
    "update an intention by id": Write(
        "intention", "PUT", lambda w: f"connect/intentions/{w.intention['ID']}", lambda _: {"Action": "deny"}
    ),
    "add an intention": Write(
        "intention",
        "POST",
        lambda _: "connect/intentions",
        lambda w: {"SourceName": "api", "DestinationName": w.name, "Action": "allow"},
    ),
    "write an entry": Write(
        "intention",
        "PUT",
        lambda _: "config",
        lambda w: {
            "Kind": "service-intentions",
            "Name": w.name,
            "Sources": [{"Name": "api", "Action": "deny"}],
        },
    ),
    "register again": Write(
        "instance", "PUT", lambda _: "catalog/register", lambda w: w.instance(w.name, SkipNodeUpdate=True)
    ),
    "get a credential": Write(
        "instance",
        "PUT",
        lambda _: "catalog/register?credential",
        lambda w: w.instance(w.name, SkipNodeUpdate=True),
    ),
    "deregister": Write(
        "instance", "PUT", lambda _: "catalog/deregister", lambda w: {"Node": w.name, "ServiceID": "a"}
    ),
    "give the id to another service": operators(
        "instance", "PUT", lambda _: "catalog/register", lambda w: w.instance("bank", SkipNodeUpdate=True)
    ),
    "move the node": operators(
        "instance", "PUT", lambda _: "catalog/register", lambda w: {"Node": w.name, "Address": "10.0.0.2"}
    ),
    "register at the agent": Write(
        "agent", "PUT", lambda _: "agent/service/register", lambda w: {"Name": w.name, "Port": 1}
    ),
    "delete a query": Write("query", "DELETE", lambda w: f"query/{w.query}"),
    "give a query another name": operators(
        "query",
        "PUT",
        lambda w: f"query/{w.query}",
        lambda w: {"Name": f"{w.name}-b", "Service": {"Service": "bank"}},
    ),
}
Pair = tuple[str, str]
"""The write that is held back, and the one that overtakes it."""

PAIRS: list[Pair] = [
    (held, rival)
    for held, rival in product(WRITES, WRITES)
    if WRITES[held].subject == WRITES[rival].subject
    or (WRITES[held].is_teams and WRITES[rival].subject == RIGHTS)
]


async def what_is_left(api: Guarded, world: World) -> list[str]:
    """Returns the world's objects, without the names, ids, times and indexes in which two worlds differ."""
    name = world.name
    lists = ("acl/tokens", "acl/roles", "acl/policies", "acl/binding-rules", "connect/intentions", "query")
    rows = [row for path in lists for row in await api.told("GET", f"/v1/{path}") if name in str(row)]
    for path in (f"kv/{name}", f"catalog/node/{name}", f"catalog/service/{name}"):
        rows.append(json.loads((await api.call("GET", f"/v1/{path}"))[1] or "null"))
    texts = (json.dumps(without_varying(row)).replace(name, "NAME") for row in rows)
    return sorted(_UUID.sub(str(uuid.UUID(int=0)), text) for text in texts)


def without_varying(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_varying(item) for key, item in value.items() if key not in _VARYING}
    return list(map(without_varying, value)) if isinstance(value, list) else value


async def in_order(api: Guarded, pair: Pair) -> tuple[object, ...]:
    world = await make_world(api)
    rival_status = await WRITES[pair[1]].send(api, world)
    return rival_status, await WRITES[pair[0]].send(api, world), await what_is_left(api, world)


async def in_a_race(api: Guarded, pair: Pair) -> tuple[object, ...]:
    world = await make_world(api)
    log = api.client.registry.log
    propose = log.propose
    waiting = [WRITES[pair[1]]]
    statuses = []

    async def propose_late(command: Any) -> Any:
        if waiting and AUDIT_TRAIL.get():
            statuses.append(await waiting.pop().send(api, world))
        return await propose(command)

    with patch.object(log, "propose", propose_late):
        statuses.append(await WRITES[pair[0]].send(api, world))
    assert not waiting, f"{pair[0]} has proposed nothing: {statuses}"
    return *statuses, await what_is_left(api, world)


async def check_races(pairs: list[Pair]) -> None:
    async with guarded_registry() as api:
        for pair in pairs:
            assert await in_a_race(api, pair) == await in_order(api, pair), pair


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_race_ends_as_if_the_writes_had_run_in_order(seed: int) -> None:
    generator = random.Random(seed)
    deletions = [pair for pair in PAIRS if pair[1] == "delete the writer's token"]
    await check_races([generator.choice(deletions), *generator.sample(PAIRS, PAIRS_PER_SEED)])


@pytest.mark.long
@pytest.mark.parametrize("held", WRITES)
async def test_every_race_ends_as_if_the_writes_had_run_in_order(held: str) -> None:
    await check_races([pair for pair in PAIRS if pair[0] == held])


@pytest.mark.parametrize(
    "pair",
    [
        ("make a token", "delete the writer's token"),
        ("log in", "delete the binding rule"),
        ("register again", "give the id to another service"),
        ("allow as read", "deny"),
    ],
    ids=" / ".join,
)
async def test_race_goes_wrong_only_without_conditions(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    async with guarded_registry() as api:
        expected = await in_order(api, pair)
        assert await in_a_race(api, pair) == expected
        monkeypatch.setattr(apply, "check_conditions", lambda *_: None)
        assert await in_a_race(api, pair) != expected


async def test_write_gives_up_when_it_is_overtaken_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "ATTEMPTS_MAX", 1)
    async with guarded_registry() as api:
        *statuses, left = await in_a_race(api, ("write a key", "rename the role"))
    assert statuses == [200, 500]
    assert not any('"Key"' in row for row in left)


@pytest.mark.invariant("versions")
async def test_races_end_in_order_while_versions_are_mixed(monkeypatch: pytest.MonkeyPatch) -> None:
    beside_previous_release(monkeypatch)
    pairs = [("describe a token as read", "strip a token"), ("make a token", "delete the writer's token")]
    await check_races(pairs)
