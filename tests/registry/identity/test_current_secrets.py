"""Which operator key and management token are in force, whatever a server's files and the log say."""

import os
from dataclasses import replace

import pytest

from ca import operator_key
from ca.sealing import Keyring, OperatorKey
from registry.catalog.cross_table.cluster_secrets import redeem_server_token, set_secrets
from registry.catalog.snapshot import decode, encode
from registry.catalog.tables.cluster_secrets import SECRETS
from registry.catalog.tables.join_tokens import JOIN_TOKENS, JoinToken, create_join_token
from registry.errors import Conflict, CredentialRefused, InvalidCommand
from registry.identity import join_secrets
from registry.identity.cluster_secrets import ClusterSecrets
from registry.identity.current_secrets import CurrentSecrets
from registry.identity.join_text import JoinText, ServerJoinText
from registry.identity.management import ManagementToken, derive_accessor
from registry.identity.server_proof import ServerProof
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from weft.kernel.clock import utc_now
from weft.kernel.errors import ConfigError

FIRST = ClusterSecrets.new("dc1", "10.0.0.1:8300", utc_now())
ONE = replace(FIRST.rotating, generation=1)
TWO = ONE.next_generation(OperatorKey(os.urandom(32)), "the-second-management-token")
THREE = TWO.next_generation(OperatorKey(os.urandom(32)), "the-third-management-token")


def server(world, file=ONE, given=None):
    given = given or file
    shared = replace(FIRST, rotating=file)
    return CurrentSecrets(lambda: world.state, Keyring([given.key]), ManagementToken(given.token), shared)


def publish(world, rotating, before=None):
    sealed, before = server(world).seal(rotating), before or world.state[SECRETS]
    world.do(set_secrets(stamp(), before, sealed, 0, rotating.accessor_id, rotating.revoked))


def in_force(held):
    return held.keyring.keys[0], held.management().secret


@pytest.mark.invariant("secrets")
@pytest.mark.parametrize("file", [FIRST.rotating, ONE])
def test_newer_secrets_in_log_override_stale_file(file):
    world = MemoryCatalog.set_up()
    held = server(world, file)
    publish(world, THREE)
    world.state = decode(encode(world.state))
    assert in_force(held) == (THREE.key, THREE.token)
    assert held.keyring.keys == (THREE.key, TWO.key, ONE.key)
    assert held.revoked() == (derive_accessor(TWO.token), derive_accessor(ONE.token))


def test_older_secrets_in_log_do_not_override_newer_file():
    world = MemoryCatalog.set_up()
    held = server(world, THREE)
    publish(world, ONE)
    assert in_force(held) == (THREE.key, THREE.token)
    assert not held.is_replicated(held.rotating_secrets())


def test_persisted_secrets_override_stale_config_file_at_startup():
    held = server(MemoryCatalog.set_up(), THREE, given=ONE)
    assert in_force(held) == (THREE.key, THREE.token)
    assert held.new_key() is None


def test_retired_key_no_longer_authenticates_servers():
    world = MemoryCatalog.set_up()
    proof = ServerProof(server(world).keyring, lambda: world.state)
    _, old = proof.metadata()
    publish(world, TWO)
    assert not proof.verify(old)
    assert proof.verify(proof.metadata()[1])


def test_replicated_secrets_decrypt_only_with_server_root_key():
    world = MemoryCatalog.set_up()
    publish(world, TWO)
    other = replace(ClusterSecrets.new("dc1", "", utc_now()), rotating=ONE)
    held = CurrentSecrets(lambda: world.state, Keyring([ONE.key]), None, other)
    assert TWO.key not in held.keyring.keys
    assert TWO.token.encode() not in b"".join(encode(world.state))


def test_concurrent_rotations_conflict():
    world = MemoryCatalog.set_up()
    before = world.state[SECRETS]
    publish(world, TWO)
    with pytest.raises(Conflict):
        publish(world, THREE, before)


def test_join_file_keeps_key_history_and_parses_as_key_file():
    shared = replace(FIRST, rotating=THREE)
    assert ClusterSecrets.parse(shared.to_json(), "a file") == shared
    assert operator_key.parse(shared.to_json().decode(), "a file").keys == (THREE.key, TWO.key, ONE.key)


@pytest.mark.parametrize("field", ["OperatorKey", "ServerCAKeyPEM", "Servers", "RetiredOperatorKeys"])
def test_corrupt_join_file_error_leaks_no_content(field):
    damaged = FIRST.to_json().replace(f'"{field}": '.encode(), f'"{field}": "secret", "other": '.encode())
    with pytest.raises(ConfigError, match=r"^a file: is not a valid servers\.join") as refusal:
        ClusterSecrets.parse(damaged, "a file")
    assert "secret" not in str(refusal.value)


def server_token(world, ttl_ms=60_000):
    wish = JoinToken("", b"", "", expires_ms=stamp().time_ms + ttl_ms)
    row, text = join_secrets.generate_token(world.state, FIRST.keyring, wish, FIRST.roots.pem, os.urandom)
    world.do(create_join_token(stamp(), row))
    return row, ServerJoinText(text, ("10.0.0.1:8501", "[fd00::1]:8501"))


def test_server_join_token_is_single_use_and_not_for_agents():
    world = MemoryCatalog.set_up()
    row, text = server_token(world)
    assert ServerJoinText.parse(f"{text}\n", "a file") == text
    assert not row.allows_node("vm1")
    with pytest.raises(ConfigError, match="is for a server"):
        JoinText.parse(str(text))
    for _ in range(2):
        world.do(redeem_server_token(stamp(), row, "s2", b"one"))
    with pytest.raises(CredentialRefused):
        world.do(redeem_server_token(stamp(), row, "s2", b"another"))
    with pytest.raises(InvalidCommand, match="24h"):
        server_token(world, 25 * 3_600_000)


def test_management_token_rotation_deletes_server_join_tokens():
    world = MemoryCatalog.set_up()
    publish(world, ONE)
    server_token(world)
    publish(world, TWO)
    assert not len(world.state[JOIN_TOKENS])


def test_expired_and_unverifiable_join_tokens_are_not_listed():
    world = MemoryCatalog.set_up()
    row, _ = server_token(world)

    def listed(keyring, now_ms):
        return [it.id for it in join_secrets.live_tokens(world.state, keyring, now_ms)]

    assert listed(FIRST.keyring, row.expires_ms - 1) == [row.id]
    assert listed(FIRST.keyring, row.expires_ms) == listed(Keyring([TWO.key]), 0) == []
