"""What counts as wider access when one state replaces another."""

from dataclasses import replace

import orjson
import pytest

from registry.backup.rehearsal import effect_of_restore
from registry.catalog.schema import new_draft
from registry.catalog.tables.acl_auth_methods import AUTH_METHODS, AuthMethod
from registry.catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from registry.catalog.tables.acl_policies import POLICIES, Policy
from registry.catalog.tables.acl_roles import ROLES, Grants, Role
from registry.catalog.tables.acl_tokens import ANONYMOUS, TOKENS, Token
from registry.catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry
from registry.catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS, Intention, IntentionDefaults
from registry.catalog.tables.roots import ROOTS, CaRoot
from registry.catalog.tables.shared_roles import ROLE_EXPORTS, ROLE_IMPORTS, RoleExport, RoleImport
from registry.config_entries.kinds import decode_entry
from registry.effects.effect import Defaults
from tests.support.control_plane.catalog import MemoryCatalog, root
from weft.kernel.steps import run_steps

TABLES = {
    AuthMethod: AUTH_METHODS,
    BindingRule: BINDING_RULES,
    Policy: POLICIES,
    Role: ROLES,
    Token: TOKENS,
    ConfigEntry: CONFIG_ENTRIES,
    Intention: INTENTIONS,
    IntentionDefaults: INTENTION_DEFAULTS,
    CaRoot: ROOTS,
    RoleExport: ROLE_EXPORTS,
    RoleImport: ROLE_IMPORTS,
}


def state_with(rows):
    draft = new_draft(MemoryCatalog.set_up().state, 10, 1000)
    for row in rows:
        draft.put(TABLES[type(row)], row)
    return draft.state


def widenings(present, restored):
    before = state_with(present)
    after = state_with(restored)
    effect = run_steps(
        effect_of_restore(before, after.replace(floor=10, time_ms=1000), Defaults(False, False))
    )
    return list(dict.fromkeys(map(str, effect.gains)))


def entry(kind, name, **fields):
    body = orjson.dumps({"Kind": kind, "Name": name, **fields})
    return ConfigEntry(kind, name, body, decode_entry(body))


def policy(*rules, name="p"):
    return Policy(
        name, name, rules="\n".join(f'{target} {{ policy = "{grant}" }}' for target, grant in rules)
    )


ALLOW = Intention("web", "db", allow=True)
ALLOW_ALL = Intention("*", "db", allow=True)
DENY = replace(ALLOW, allow=False)
JWT = IntentionDefaults("db", b'{"Providers":[{"Name":"corp"}]}')
EXPORT = entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "east"}]}])
ALL_KEYS = 'key_prefix ""'
READ = policy((ALL_KEYS, "read"))
WRITE = policy((ALL_KEYS, "write"))
BAN = policy(('key "secret"', "deny"), name="ban")
READER = Token("t", grants=Grants(("p",)))
ROLE = Role("r", "r", grants=Grants(("p",)))
METHOD = AuthMethod("corp", "jwt", max_token_ttl_ms=60_000)
RULE = BindingRule("b", "corp", "policy", "p")
SHARED = [Role("r", "r"), RoleExport("east", "r")]

# The narrower state, the wider one, and what the list says.
WIDER = {
    "a deny becomes an allow": ([DENY], [ALLOW], "web → db"),
    "an allow is added": ([], [ALLOW], "this allows web → db"),
    "a deny goes": ([ALLOW_ALL, DENY], [ALLOW_ALL], "web → db"),
    "the default intention": ([], [Intention("*", "*", allow=True)], "default deny"),
    "a JWT requirement goes": ([ALLOW, JWT], [ALLOW], "JWT"),
    "an export": ([], [EXPORT], "exports db to east"),
    "a policy": ([READ], [WRITE], "policy p grants more"),
    "a longer prefix": ([policy(('key_prefix "a/"', "read"))], [READ], "policy p"),
    "a name becomes a prefix": ([policy(('key ""', "read"))], [READ], "policy p"),
    "an exception goes": ([policy((ALL_KEYS, "write"), ('key "a"', "read"))], [WRITE], "policy p"),
    "a deny rule goes": ([BAN], [policy(name="ban")], "policy ban"),
    "a linked policy is added": ([READER], [READER, READ], "token t gets more"),
    "a link is added": ([READ, Token("t")], [READ, READER], "token t gets more"),
    "a role's link": ([READ, Role("r", "r")], [READ, ROLE], "role r grants more"),
    "the anonymous token": ([READ], [READ, replace(ANONYMOUS, grants=READER.grants)], "Anonymous"),
    "a shared role": ([*SHARED, Token("t")], [*SHARED, Token("t", grants=Grants(roles=("r",)))], "east"),
    "a ceiling": ([READ, RoleImport("east", "", 1)], [READ, RoleImport("east", "p", 1)], "ceiling"),
    "an auth method": ([], [METHOD], "auth method corp is added"),
    "longer logins": ([METHOD], [replace(METHOD, max_token_ttl_ms=0)], "auth method corp changes"),
    "a binding rule": ([METHOD, READ], [METHOD, READ, RULE], "binding rule b of corp is added"),
    "a bound policy": ([METHOD, RULE], [METHOD, RULE, READ], "grants more by policy p"),
    "a root": ([], [root(signing_key_id="aa")], "CA root r1"),
}


@pytest.mark.parametrize("case", WIDER)
def test_wider_access_is_listed_and_narrower_access_is_not(case):
    narrow, wide, text = WIDER[case]
    assert text in "\n".join(widenings(narrow, wide))
    assert widenings(wide, narrow) == widenings(wide, wide) == []


def test_a_login_that_cannot_be_compared_counts_as_wider():
    assert widenings([METHOD], [replace(METHOD, config_json=b"{}")])
    assert widenings([METHOD, RULE], [METHOD, replace(RULE, selector="value.team == ops")])
    assert widenings([METHOD, BAN, replace(RULE, bind_name="b${value.team}")], [METHOD, BAN])


def test_descriptions_unused_policies_and_reissued_roots_widen_nothing():
    described = [replace(row, description="old") for row in (ALLOW, METHOD, RULE)]
    present = [ALLOW, METHOD, RULE, root("new", signing_key_id="aa")]
    assert widenings(present, [*described, BAN, root(signing_key_id="aa")]) == []
