"""The history has each change, by whatever API it came, and an undo loses no later one."""

import json
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from registry.catalog.tables.changes import REVISIONS
from registry.catalog.tables.config_entries import get_config
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.canaries import CANARY, RESOLVER
from tests.support.control_plane.changes import intentions, router

EXACT = "/v1/connect/intentions/exact?source=web&destination=orders"


async def test_every_write_api_records_actor_and_reason_and_can_be_undone(shop):
    row = await shop.token(
        'service_prefix "" { policy = "write", intentions = "write" }', Description="deploy"
    )
    writes = [
        ("PUT", "/v1/config?", router(NumRetries=1)),
        ("PUT", f"{EXACT}&", {"Action": "deny"}),
        (
            "POST",
            "/v1/connect/intentions?",
            {"SourceName": "jobs", "DestinationName": "orders", "Action": "allow"},
        ),
        ("DELETE", f"{EXACT}&", None),
        ("PUT", "/v1/mesh/apply?", {"Entries": [router(), intentions(web="allow")], "Owner": "git"}),
        ("DELETE", "/v1/config/service-router/orders?", None),
    ]
    states = []
    for at, (method, path, body) in enumerate(writes, 1):
        states.append([await shop.get("entries"), await shop.get("entries?owner=git")])
        await shop.told(method, f"{path}note=step{at}", body, row["SecretID"])
    changes = await shop.get("changes")
    assert [(it["Note"], it["Actor"], it["AccessorID"]) for it in changes] == [
        (f"step{at}", "deploy", row["AccessorID"]) for at in range(6, 0, -1)
    ]
    assert [it["Number"] for it in await shop.get("changes?kind=service-router&limit=2")] == [6, 5]
    status, text = await shop.call("PUT", "/v1/mesh/undo/2")
    assert (status, text) == (
        409,
        "change 5 by deploy has touched service-intentions/orders in the meantime; undo that change first",
    )
    assert (await shop.get("change/2"))["UndoRefusal"] == text
    for it in changes:
        assert "UndoRefusal" not in await shop.get(f"change/{it['Number']}")
        await shop.told("PUT", f"/v1/mesh/undo/{it['Number']}")
        assert "nothing left" in (await shop.get(f"change/{it['Number']}"))["UndoRefusal"]
        assert [await shop.get("entries"), await shop.get("entries?owner=git")] == states.pop()


async def test_undo_of_one_intention_leaves_other_sources_alone(shop):
    await shop.apply(intentions(jobs="allow", web="allow"))
    await shop.told("DELETE", EXACT)
    await shop.told("PUT", EXACT.replace("web", "web@east"), {"Action": "deny"})
    await shop.told("PUT", EXACT.replace("web", "stock"), {"Action": "deny"})
    assert [b"jobs" in it.before + it.after for it in shop.state[REVISIONS].values()] == [
        True,
        False,
        False,
        False,
    ]
    assert (await shop.get("change/2"))["Entries"][0]["Fields"] == [
        {"Path": "Sources.web.Action", "Before": "allow", "After": None}
    ]
    assert [(await shop.told("PUT", f"/v1/mesh/undo/{it}"))["Number"] for it in (2, 3, 2)] == [5, 6, 0]
    assert await shop.get("entries") == [intentions(jobs="allow", stock="deny", web="allow")]


async def test_undo_has_a_plan_and_warns_if_it_brings_back_what_a_watch_undid(shop):
    await shop.run(31, lambda: shop.both({200: 10}))
    harmful = await shop.apply(router(NumRetries=1), Watch="15s")
    assert "brings back" not in str((await shop.get(f"change/{harmful}?plan"))["UndoPlan"])
    await shop.run(12, lambda: shop.both({503: 10}))
    plan = (await shop.get(f"change/{harmful + 1}?plan"))["UndoPlan"]
    warning = plan["Warnings"][0]["Text"]
    assert warning.startswith(f"this brings back change {harmful}, which its watch undid")
    assert [(row["Source"], row["Effect"]) for row in plan["Traffic"]] == [("web", "touched")]
    _, headers, _ = await shop.client.call("PUT", f"/v1/mesh/undo/{harmful + 1}", X_Consul_Token=MANAGEMENT)
    assert warning in json.loads(headers["X-Weft-Warnings"])


async def test_editor_learns_which_deletion_must_fail_but_no_hidden_name(shop):
    await shop.apply(RESOLVER, router("stock", Service="orders", ServiceSubset="v2"))
    team = (await shop.token('service "orders" { policy = "write" }'))["SecretID"]

    async def refusal(token):
        path = "/v1/internal/ui/config-text/service-resolver/orders?deletion"
        return (await shop.told("GET", path, token=token))["DeleteRefusal"]

    assert "v2" in await refusal(MANAGEMENT)
    assert "a service that the token may not read" in await refusal(team)
    status, text = await shop.call("DELETE", "/v1/config/service-resolver/orders", token=team)
    assert status >= 400 and "stock" not in text
    await shop.told("DELETE", "/v1/config/service-router/stock")
    assert await refusal(team) == ""
    await shop.told("DELETE", "/v1/config/service-resolver/orders", token=team)


async def test_matrix_follows_the_owner_of_intentions(shop):
    for owner in "", "git":
        await shop.told("PUT", "/v1/mesh/apply", {"Entries": [intentions(web="allow")], "Owner": owner})
        summaries = await shop.told("GET", "/v1/internal/ui/intention-summaries")
        assert summaries["Owners"] == ({"orders": owner} if owner else {})


async def test_no_op_write_adds_no_history_entry(shop):
    for _ in range(2):
        await shop.told("PUT", EXACT, {"Action": "deny"})
    assert len(await shop.get("changes")) == 1


async def test_no_private_key_enters_the_history(shop):
    first, second = ({"Kind": "inline-certificate", "Name": "shop", **pair()} for _ in range(2))
    told = [await shop.plan(first)]
    await shop.apply(first)
    assert not await shop.apply(first)
    assert not await shop.apply(*await shop.get("entries"))
    await shop.apply(second, router())
    sealed = get_config(shop.state, "inline-certificate", "shop").private_key
    told += [
        await shop.get("change/2"),
        await shop.get("entries"),
        repr(list(shop.state[REVISIONS].values())),
    ]
    assert not [it for it in ("PRIVATE", sealed[:20]) if it in json.dumps(told)]


def pair():
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=shop.example")
    times = datetime(2020, 1, 1, tzinfo=UTC), datetime(2090, 1, 1, tzinfo=UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, *times).sign(key, SHA256())
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return {"Certificate": made.public_bytes(Encoding.PEM).decode(), "PrivateKey": pem.decode()}


async def test_canary_steps_appear_in_change_history_and_as_traffic_annotations(shop):
    await shop.apply(RESOLVER)
    await shop.told("PUT", "/v1/config", CANARY | {"Interval": "1m", "Patience": "1h"})
    await shop.registry.canaries.tick()
    (step,) = await shop.get("changes?kind=service-splitter")
    assert (step["Cause"], step["Actor"]) == ("canary", "the leader")
    assert (await shop.call("PUT", "/v1/mesh/undo/2"))[0] == 400
    assert [it["Text"] for it in (await shop.get("history"))["Marks"]] == [
        "Change 1: service-resolver/orders",
        "Canary of orders: start, 0 %",
        "Canary of orders: step, 10 %",
    ]
    assert (await shop.get("history?service=stock"))["Marks"] == []
