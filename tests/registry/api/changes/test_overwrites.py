"""What any apply of a folder refuses, without `Strict`."""

import json

import pytest

from registry.catalog.cross_table import history
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import default, entry, intentions, router
from tests.support.refusals import id_in

OPEN = intentions(web="allow")
CLOSED = intentions(web="deny")
GIT = {"Owner": "git"}
EXACT = "/v1/connect/intentions/exact?destination=orders&source="
DENIALS = {
    "intention": ("PUT", EXACT + "web", {"Action": "deny"}),
    "another source": ("PUT", EXACT + "jobs", {"Action": "deny"}),
    "config write": ("PUT", "/v1/config", CLOSED),
    "editor": ("PUT", "/v1/mesh/apply", {"Entries": [json.dumps(CLOSED)]}),
}
REMOVALS = {
    "intention": [("DELETE", EXACT + "web")],
    "before another write": [("DELETE", EXACT + "web"), ("PUT", EXACT + "jobs", {"Action": "allow"})],
    "entry": [("DELETE", "/v1/config/service-intentions/orders")],
    "editor": [("PUT", "/v1/mesh/apply", {"Entries": [json.dumps(intentions(jobs="allow"))]})],
}


def exports(*peers):
    services = [{"Name": "orders", "Consumers": [{"Peer": peer} for peer in peers]}]
    return {"Kind": "exported-services", "Name": "default", "Services": services}


async def refusal(shop, *entries, **options):
    """Returns the text of the refusal, after checking that nothing was written."""
    before = await shop.get("entries")
    status, *_, text = await shop.call("PUT", "/v1/mesh/apply", {"Entries": entries, **options}, MANAGEMENT)
    assert (status, await shop.get("entries")) == (409, before)
    return str(text)


@pytest.mark.parametrize("route", DENIALS)
@pytest.mark.parametrize(
    ("applied", "options"),
    [([OPEN], {}), ([OPEN], GIT | {"Watch": "15s"}), ([router()], GIT), ([], {})],
    ids=["without an owner", "watched", "entry is new to the folder", "first apply"],
)
async def test_apply_erases_a_deny_only_with_the_id_of_its_refusal(shop, route, applied, options):
    await shop.apply(*applied, Owner=options.get("Owner", ""))
    await shop.told(*DENIALS[route])
    accept = id_in(await refusal(shop, OPEN, **options))
    assert accept == id_in(await refusal(shop, OPEN, Accept=["drift", "takeover", "empty"], **options))
    assert accept == (await shop.plan(OPEN, Owner=options.get("Owner", "")))["Accept"]
    assert await shop.apply(OPEN, Accept=[accept], **options)
    await shop.told(*DENIALS[route])
    await refusal(shop, OPEN, Accept=[accept], **options)  # the id fits no later deny


async def test_drift_that_opens_nothing_can_be_accepted_by_name(shop):
    await shop.apply(router(), **GIT)
    await shop.told("PUT", "/v1/config", router(NumRetries=1))
    await refusal(shop, router(NumRetries=2), **GIT)
    assert await shop.apply(router(NumRetries=2), Accept=["drift"], **GIT)


async def test_fix_after_an_undo_applies_but_the_undone_version_does_not(shop):
    await shop.apply(router(), **GIT)
    await shop.told("PUT", f"/v1/mesh/undo/{await shop.apply(router(NumRetries=1), **GIT)}")
    assert "the undo of" in await refusal(shop, router(NumRetries=1), **GIT)
    assert await shop.apply(router(NumRetries=2), **GIT)


async def test_second_folder_of_an_owner_does_not_prune_the_first(shop):
    await shop.apply(CLOSED, **GIT)
    assert "deletes all entries of git" in await refusal(shop, router(), Prune=True, **GIT)
    assert "removes a deny" in await refusal(shop, router(), Prune=True, Accept=["empty"], **GIT)


async def test_folder_does_not_outrank_the_deny_of_an_entry_that_it_lacks(shop):
    await shop.apply(router(), **GIT)
    await shop.told("PUT", "/v1/connect/intentions/exact?source=web&destination=*", {"Action": "deny"})
    assert "the deny of web => *" in await refusal(shop, router(), OPEN, **GIT)


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize(
    ("first", "then"),
    [(None, GIT), (GIT, {}), (GIT, {"Owner": "other"})],
    ids=["first apply", "owner forgotten", "another owner"],
)
async def test_no_folder_brings_back_a_removed_caller(shop, removal, first, then):
    await (shop.apply(OPEN, **first) if first else shop.told("PUT", "/v1/config", OPEN))
    for write in REMOVALS[removal]:
        await shop.told(*write)
    text = await refusal(shop, intentions(web="allow", jobs="allow"), Accept=["takeover", "drift"], **then)
    assert "against what somebody else has written" in text and "web → orders" in text
    assert await shop.apply(OPEN, Accept=[id_in(await refusal(shop, OPEN, **then))], **then)


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [(exports("east", "west"), exports("east")), (exports("east"), None), (default("audit"), None)],
)
async def test_first_apply_does_not_bring_back_other_access(shop, wide, narrow):
    await shop.told("PUT", "/v1/config", wide)
    if narrow:
        await shop.told("PUT", "/v1/config", narrow)
    else:
        await shop.told("DELETE", f"/v1/config/{wide['Kind']}/{wide['Name']}")
    assert "overwrites change 2 " in await refusal(shop, wide, **GIT)


@pytest.mark.parametrize("kept", [{}, {"stock": "allow"}], ids=["unchanged export", "edited export"])
async def test_folder_that_has_kept_a_removal_may_allow_the_caller_later(shop, kept):
    await shop.told("PUT", "/v1/config", intentions(web="allow", jobs="allow"))
    await shop.told("DELETE", EXACT + "web")
    await shop.apply(intentions(jobs="allow", **kept), **GIT)
    assert await shop.apply(intentions(jobs="allow", web="allow"), **GIT)


async def test_pruned_entry_may_move_to_another_folder(shop):
    await shop.apply(OPEN, router(), **GIT)
    await shop.apply(router(), Prune=True, **GIT)
    assert await shop.apply(OPEN, Owner="other")


async def test_prune_does_not_erase_a_later_deny(shop):
    await shop.apply(OPEN, router(), **GIT)
    await shop.told(*DENIALS["another source"])
    assert "service-intentions/orders has changed" in await refusal(shop, router(), Prune=True, **GIT)


async def test_apply_does_not_erase_the_deny_of_a_folder_without_an_owner(shop):
    await shop.apply(router(), **GIT)
    await shop.apply(CLOSED)
    assert id_in(await refusal(shop, router(), OPEN, **GIT))


async def test_accepting_a_takeover_does_not_accept_drift(shop):
    await shop.apply(OPEN, **GIT)
    await shop.told(*DENIALS["intention"])
    assert id_in(await refusal(shop, OPEN, Owner="other", Accept=["takeover"]))


@pytest.mark.parametrize(
    ("guarded", "open_"),
    [
        (default("deny"), default("audit")),
        (entry("defaults", ExtAuthz={"Service": "stock"}), entry("defaults")),
        (intentions(**{"*": "deny"}), OPEN),
    ],
)
async def test_first_apply_keeps_a_guard_that_the_history_has_forgotten(shop, monkeypatch, guarded, open_):
    monkeypatch.setattr(history, "CHANGES_MAX", 1)
    for written in default("deny"), guarded, router():
        await shop.told("PUT", "/v1/config", written)
    assert id_in(await refusal(shop, open_))


async def test_first_apply_of_an_edited_export_and_later_edits_need_no_flag(shop):
    for written in default("deny"), intentions(web="deny"), router(NumRetries=1):
        await shop.told("PUT", "/v1/config", written)
    assert await shop.apply(
        default("deny"), intentions(web="deny", jobs="allow"), router(NumRetries=2), **GIT
    )
    assert await shop.apply(OPEN, Prune=True, **GIT)


@pytest.mark.parametrize(
    ("risk", "entries", "options"),
    [("empty", [], GIT | {"Prune": True}), ("takeover", [CLOSED], {}), ("takeover", [OPEN], {"Owner": "b"})],
)
async def test_empty_folder_and_takeover_must_be_accepted(shop, risk, entries, options):
    await shop.apply(OPEN, **GIT)
    assert id_in(await refusal(shop, *entries, **options))
    assert await shop.apply(*entries, Accept=[risk], **options)


async def test_permissive_mode_is_a_lost_guard(shop):
    await shop.apply({"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    permissive = entry("defaults", MutualTLSMode="permissive")
    assert id_in(await refusal(shop, permissive, Strict=True))
    assert await shop.apply(permissive)
