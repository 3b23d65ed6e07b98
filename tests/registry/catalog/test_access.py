"""registry.catalog.access: how tokens, policies and what belongs to them change in the log."""

from dataclasses import replace
from typing import Any

import pytest

from registry.acl.secrets import SealedSecret
from registry.acl.templates import GLOBAL_MANAGEMENT_ID
from registry.catalog.acl_rules import WATCH_ACL, Mode
from registry.catalog.cross_table.acl import delete_acl, set_acl
from registry.catalog.expiry import expire
from registry.catalog.tables.acl_auth_methods import AuthMethod
from registry.catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from registry.catalog.tables.acl_policies import Policy, get_policy, policy_by_name
from registry.catalog.tables.acl_roles import Grants, Role, ServiceIdentity, get_role, role_by_name
from registry.catalog.tables.acl_tokens import (
    ACL_HEAD,
    ANONYMOUS_ACCESSOR,
    TOKENS,
    TOKENS_BY_CODE,
    TOKENS_BY_EXPIRY,
    Token,
    bootstrap_acl,
    get_token,
)
from registry.catalog.tables.used_sign_ins import USED_SIGN_INS, UsedSignIn
from registry.errors import Conflict, InvalidCommand, NotFound
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.control_plane.token_rows import accessor, put, token

P1, P2, R1, B1 = (f"{n}0000000-0000-4000-8000-000000000000" for n in "1234")
DAY_MS = 24 * 60 * 60 * 1000


def test_one_command_writes_all_acl_kinds_and_advances_index() -> None:
    world = MemoryCatalog.set_up()
    before = world.state.index_of(WATCH_ACL)
    put(
        world,
        token(grants=Grants((P1,), (R1,))),
        Role(R1, "r", grants=Grants((P1,))),
        Policy(P1, "p", rules='operator = "read"'),
        BindingRule(B1, "m", "service", "${value.name}"),
        AuthMethod("m", "jwt"),
    )
    tables = world.state
    assert world.state.index_of(WATCH_ACL) > before
    assert policy_by_name(tables, "p") == get_policy(tables, P1)
    assert role_by_name(tables, "r") == get_role(tables, R1)
    found = get_token(tables, accessor(1))
    assert found is not None
    assert found.created_ms == 1_000
    assert found.indexes.create == found.indexes.modify == world.state.index
    assert tables[TOKENS_BY_CODE].get((b"\1" * 32,)) is found


def test_token_update_keeps_immutable_fields() -> None:
    world = MemoryCatalog.set_up()
    put(world, token(description="old"))
    first = get_token(world.state, accessor(1))
    assert first is not None
    put(world, token(description="new"), mode=Mode.UPDATE, time_ms=9_000)
    found = get_token(world.state, accessor(1))
    assert found is not None
    assert (found.description, found.created_ms) == ("new", 1_000)
    assert found.indexes.create == first.indexes.create < found.indexes.modify
    other = replace(token(), secret=SealedSecret(b"x" * 32, "key", b"n" * 12, b"sealed"))
    for row, says in (
        (other, "SecretID: cannot be changed"),
        (token(local=True), "Local: cannot be changed"),
        (token(expires_ms=DAY_MS), "ExpirationTime: cannot be changed"),
    ):
        with pytest.raises(InvalidCommand, match=says):
            put(world, row)


def test_create_rejects_existing_row_and_update_rejects_missing_row() -> None:
    world = MemoryCatalog.set_up()
    put(world, Policy(P1, "p"), mode=Mode.CREATE)
    with pytest.raises(Conflict, match="already exists"):
        put(world, Policy(P1, "p"), mode=Mode.CREATE)
    with pytest.raises(NotFound, match="does not exist"):
        put(world, Policy(P2, "q"), mode=Mode.UPDATE)


@pytest.mark.parametrize(
    ("row", "says"),
    [
        (token(grants=Grants((B1,))), "cannot find policy"),
        (token(grants=Grants(roles=(R1,))), "cannot find role"),
        (token(grants=Grants(service_identities=(ServiceIdentity("No"),))), "ServiceIdentities.ServiceName"),
        (token(description="x" * 513), "Description"),
        (token(auth_method="gone"), "AuthMethod"),
        (token(3, expires_ms=30_000), "ExpirationTime: use 1m to 24h"),
        (token(3, expires_ms=3 * DAY_MS), "ExpirationTime: use 1m to 24h"),
        (replace(token(2), secret=token(1).secret), "another token has this secret"),
        (replace(token(2), secret=SealedSecret()), "SecretID: is missing"),
        (Policy(P2, "p1"), 'A policy with name "p1" already exists'),
        (Policy(P2, "global-management"), "already exists"),
        (Policy(GLOBAL_MANAGEMENT_ID, "x"), "built-in policies cannot be changed"),
        (Policy(P2, "no name"), "Policy name"),
        (Policy(P2, "p2", rules="nothing"), "Rules"),
        (Policy(P2, "p2", datacenters=("a b",)), "Datacenters"),
        (Policy("p2", "p2"), "ID"),
        (Role(R1, "r", grants=Grants(roles=(R1,))), "a role has no roles"),
        (Role(R1, "r", grants=Grants((B1,))), "cannot find policy"),
        (AuthMethod("m", "kubernetes"), "Type: 'kubernetes' is not supported"),
        (AuthMethod("m", "jwt", max_token_ttl_ms=1), "MaxTokenTTL"),
        (AuthMethod("m", "jwt", token_locality="far"), "TokenLocality"),
        (BindingRule(B1, "gone", "service", "x"), "AuthMethod"),
    ],
)
def test_invalid_acl_object_aborts_whole_command(row: Any, says: str) -> None:
    world = MemoryCatalog.set_up()
    put(world, token(1), Policy(P1, "p1"))
    before = world.state
    with pytest.raises(InvalidCommand, match=says):
        put(world, Policy(P2, "another"), row) if not isinstance(row, Policy) else put(world, row)
    assert world.state.slots == before.slots


def test_deleting_policy_keeps_its_tokens() -> None:
    world = MemoryCatalog.set_up()
    put(world, Policy(P1, "p"), token(grants=Grants((P1,))))
    assert world.attempt(delete_acl(stamp(), policy=P1)).answer.value == "deleted"
    assert world.attempt(delete_acl(stamp(), policy=P1)).answer.value == ""
    assert policy_by_name(world.state, "p") is None
    assert get_token(world.state, accessor(1)) is not None


def test_deleting_rule_ends_the_tokens_that_record_no_rules_and_are_newer() -> None:
    world = MemoryCatalog.set_up()
    put(world, AuthMethod("m", "jwt"), AuthMethod("n", "jwt"), token(1, auth_method="m"))
    put(world, BindingRule(B1, "m", "service", "x"))
    put(world, token(2, auth_method="m"), token(3, auth_method="n"))
    world.do(delete_acl(stamp(), binding_rule=B1))
    assert [row.accessor_id for row in world.state[TOKENS].values()] == [accessor(1), accessor(3)]


def test_deleting_auth_method_deletes_its_rules_and_tokens() -> None:
    world = MemoryCatalog.set_up()
    put(world, AuthMethod("m", "jwt"), AuthMethod("n", "jwt"))
    put(world, BindingRule(B1, "m", "service", "x"), token(1, auth_method="m"), token(2, auth_method="n"))
    world.do(delete_acl(stamp(), auth_method="m"))
    tables = world.state
    assert not tables[BINDING_RULES]
    assert [row.accessor_id for row in tables[TOKENS].values()] == [accessor(2)]
    assert len(tables[TOKENS_BY_CODE]) == 1


def test_builtin_policy_and_anonymous_token_cannot_be_deleted() -> None:
    world = MemoryCatalog.set_up()
    for row in ({"policy": GLOBAL_MANAGEMENT_ID}, {"token": ANONYMOUS_ACCESSOR}):
        with pytest.raises(InvalidCommand, match="not permitted"):
            world.do(delete_acl(stamp(), **row))


def test_the_anonymous_token_may_be_given_policies() -> None:
    world = MemoryCatalog.set_up()
    put(world, Policy(P1, "p"), Token(ANONYMOUS_ACCESSOR, grants=Grants((P1,))))
    found = get_token(world.state, ANONYMOUS_ACCESSOR)
    assert found is not None
    assert found.grants.policies == (P1,)


def test_acl_bootstrap_works_only_once_unless_reset() -> None:
    world = MemoryCatalog.set_up()
    grants = Grants((GLOBAL_MANAGEMENT_ID,))
    with pytest.raises(InvalidCommand, match="must be a management token"):
        world.do(bootstrap_acl(stamp(), token(1)))
    world.do(bootstrap_acl(stamp(), token(1, grants=grants)))
    done_at = world.state[ACL_HEAD].bootstrap_index
    assert done_at == world.state.index
    for reset in (0, done_at - 1, done_at + 1):
        with pytest.raises(Conflict, match=rf"ACL bootstrap no longer allowed \(reset index: {done_at}\)"):
            world.do(bootstrap_acl(stamp(), token(2, grants=grants), reset))
    world.do(bootstrap_acl(stamp(), token(2, grants=grants), done_at))
    assert world.state[ACL_HEAD].bootstrap_index > done_at


def test_sign_in_gives_one_token_and_is_forgotten_once_every_clock_has_passed_its_end() -> None:
    world, sign_in = MemoryCatalog.set_up(), UsedSignIn(100_000, b"id")
    world.do(set_acl(stamp(), [token(1)], sign_in=sign_in))
    world.do(expire(stamp(150_000)))
    with pytest.raises(Conflict, match="completed already"):
        world.do(set_acl(stamp(150_000), [token(2)], sign_in=sign_in))
    world.do(expire(stamp(170_000)))
    assert (len(world.state[TOKENS]), len(world.state[USED_SIGN_INS])) == (1, 0)


def test_expiry_deletes_only_expired_tokens() -> None:
    world = MemoryCatalog.set_up()
    put(world, token(1, expires_ms=100_000), token(2, expires_ms=200_000), token(3))
    world.do(expire(stamp(150_000)))
    assert [row.accessor_id for row in world.state[TOKENS].values()] == [accessor(2), accessor(3)]
    assert len(world.state[TOKENS_BY_EXPIRY]) == 1
    assert len(world.state[TOKENS_BY_CODE]) == 2
