"""A known secret is resolved without work, and never outlives an input of its rights."""

from dataclasses import replace

import pytest

from ca.sealing import Keyring, OperatorKey
from registry.acl.access import Access
from registry.acl.secrets import SecretBox
from registry.catalog.state import Cluster, State
from registry.catalog.tables.acl_policies import Policy
from registry.catalog.tables.acl_roles import ROLES, Grants, Role
from registry.catalog.tables.acl_tokens import TOKENS, Token
from registry.identity.authenticator import Authenticator
from registry.identity.current_secrets import CurrentSecrets
from registry.identity.errors import TokenUnknown
from registry.identity.management import ManagementToken
from tests.support.control_plane.acl import with_rows, without_row

KEY, CLUSTER = OperatorKey(b"k" * 32), Cluster("cluster", "dc1", "cluster.consul")
MANAGEMENT = ManagementToken("the-management-token")
SEALED = SecretBox((KEY,), CLUSTER.id).seal("secret", "t", b"\0" * 12)
STATE = with_rows(
    State(cluster=CLUSTER),
    Policy("p", "p", rules='operator = "read"'),
    Role("r", "r", grants=Grants(("p",))),
    Token("t", SEALED, grants=Grants(roles=("r",)), expires_ms=1000),
)


class Server:
    def __init__(self):
        self.now_ms = 0
        self.secrets = CurrentSecrets(lambda: STATE, Keyring([KEY]), MANAGEMENT)
        self.caller = Authenticator(
            secrets=self.secrets,
            datacenter="dc1",
            default_allow=False,
            now_ms=lambda: self.now_ms,
            entropy=bytes,
        ).caller
        self.first = self.caller(STATE, "secret")
        assert self.first.may.allows("operator", "", Access.READ)


def test_unrelated_write_keeps_cached_token_resolution():
    server = Server()
    assert server.caller(STATE.mutable_copy().replace(index=9), "secret") is server.first
    with pytest.raises(TokenUnknown):
        server.caller(STATE, "another")


@pytest.mark.invariant("rights")
@pytest.mark.parametrize(
    "state",
    [with_rows(STATE, Policy("p", "p", rules='operator = "deny"')), without_row(STATE, ROLES, "r")],
    ids=["policy", "role"],
)
def test_cached_token_loses_removed_permission_immediately(state):
    assert not Server().caller(state, "secret").may.allows("operator", "", Access.READ)


@pytest.mark.invariant("rights")
@pytest.mark.parametrize(
    "state",
    [without_row(STATE, TOKENS, "t"), STATE.replace(cluster=replace(CLUSTER, id="restored"))],
    ids=["deleted", "another cluster"],
)
def test_cached_token_is_rejected_once_gone_from_state(state):
    server = Server()
    with pytest.raises(TokenUnknown):
        server.caller(state, "secret")


@pytest.mark.invariant("rights")
def test_cached_token_is_rejected_after_expiry():
    server = Server()
    server.now_ms = 999
    assert server.caller(STATE, "secret") is server.first
    server.now_ms = 1000
    with pytest.raises(TokenUnknown):
        server.caller(STATE, "secret")


@pytest.mark.invariant("rights")
@pytest.mark.parametrize("secret", ["secret", MANAGEMENT.secret])
def test_cached_token_can_be_revoked_without_raft_write(secret):
    server = Server()
    server.secrets.revoke([server.caller(STATE, secret).accessor_id])
    with pytest.raises(TokenUnknown):
        server.caller(STATE, secret)
