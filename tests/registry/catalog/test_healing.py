"""What survives a deregistration in the catalog and a restore, and what must not."""

from dataclasses import replace

import pytest

from registry.acl.secrets import SealedSecret
from registry.acl.templates import GLOBAL_MANAGEMENT_ID
from registry.catalog.cross_table.acl import delete_acl
from registry.catalog.cross_table.liveness import reap_report, report_agents
from registry.catalog.cross_table.registrations import (
    deregister_node,
    deregister_services,
    register,
    with_suspension,
)
from registry.catalog.expiry import expire
from registry.catalog.old_logs import Since
from registry.catalog.restore import digest_of, restore_part
from registry.catalog.servers import GRPC_META
from registry.catalog.snapshot import encode
from registry.catalog.state import Cluster
from registry.catalog.tables.acl_roles import Grants, ServiceIdentity
from registry.catalog.tables.acl_tokens import TOKENS, Token, bootstrap_acl, bootstrapped_at
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.credentials import CREDENTIALS, mint_credential, record_leaf, revoke_credential
from registry.catalog.tables.holders import obtained_by_token, revoke_by_token
from registry.catalog.tables.join_tokens import JOIN_TOKENS, JoinToken, create_join_token, delete_join_token
from registry.catalog.tables.last_restore import LAST_RESTORE, lineage_of, with_recovery
from registry.catalog.tables.leaves import leaves_of
from registry.catalog.tables.machines import AWAY_MS
from registry.catalog.tables.makers import add_maker
from registry.catalog.tables.members import MEMBERS, agent_leaf_key, redeem_join_token, remove_agent
from registry.catalog.tables.removed_agents import REMOVED_AGENTS
from registry.catalog.tables.revocations import REVOCATIONS
from registry.catalog.tables.services import SERVICES
from registry.catalog.tables.suspended_credentials import TTL_MS
from registry.identity.holdings import count_unrecorded, made_by_token
from tests.support.control_plane import token_rows
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    check,
    digest,
    node,
    proxy,
    root,
    server,
    service,
    set_roots,
    stamp,
)
from tests.support.control_plane.token_rows import accessor
from weft.pb.catalog.v1.enrolment_pb2 import AgentLeaf, Returning

KEY, SECRET, CODE = "dc1/vm/web", digest("secret"), b"c" * 32
WEB = service("web", on="vm")
FAR_MS = 10**9


def add_join_token(world, number=1, at_ms=1000):
    row = JoinToken(f"{number:016x}", CODE, "vm", expires_ms=at_ms + FAR_MS)
    world.do(create_join_token(stamp(at_ms), row))


def join(world, number=1, returning=None):
    leaf = AgentLeaf(serial=bytes([number]), not_after_ms=world.state.time_ms + FAR_MS)
    token = Token(accessor(100 + number), SealedSecret(digest(str(number)), "key", b"n" * 12, b"sealed"))
    at = stamp(world.state.time_ms + 1)
    fields = {"node": "vm", "key_digest": digest(f"key {number}"), "leaf": leaf, "acl_token": token}
    world.do(redeem_join_token(at, f"{number:016x}", CODE, returning=returning, **fields))


def deploy(world, secret=SECRET, serial=7, token=1):
    world.register(WEB, proxy("web", "web", on="vm"), check("ready", "web", on="vm"), on="vm")
    world.do(mint_credential(stamp(), KEY, secret, accessor(token)))
    world.do(record_leaf(stamp(), KEY, secret, serial, FAR_MS))


def add_server(world, server_id, host):
    row = server(server_id)
    row = replace(row, node=server_id, meta={**row.meta, GRPC_META: "8502"})
    world.do(register(stamp(), node(server_id, address=host), [row]))


def restore(world, records, version=0):
    command = restore_part(stamp(), stamp().request_id, 0, records, digest_of(records))
    command.version = version or command.version
    world.do(command)


def resume(world, row=WEB, secret=SECRET):
    world.do(register(stamp(), node("vm"), [row], resumed_digest=secret))


def secret_of(world):
    row = world.state[CREDENTIALS].get((KEY,))
    return row and row.digest


def revoked(world):
    return [it.serial for it in world.state[REVOCATIONS].values()]


def cluster():
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root()], 0))
    add_server(world, "s1", "10.0.0.1")
    token_rows.put(world, token_rows.token(1))
    add_join_token(world)
    return world


def other_cluster():
    world, name = MemoryCatalog(), "99999999-2222-3333-4444-555555555555"
    world.do(init_cluster(stamp(), Cluster(name, "dc1", f"{name}.weft")))
    add_server(world, "s2", "10.0.0.2")
    return world


@pytest.fixture
def world():
    return cluster()


@pytest.fixture
def deployed(world):
    join(world)
    deploy(world)
    return world


@pytest.mark.parametrize("whole_node", [True, False])
def test_suspension_revokes_leaves_and_agent_resumes_credential(deployed, whole_node):
    command = deregister_node(stamp(), "vm") if whole_node else deregister_services(stamp(), "vm", ["web"])
    deployed.do(with_suspension(command))
    assert (secret_of(deployed), revoked(deployed)) == (None, [7])
    assert obtained_by_token(deployed.state, accessor(1)) == [KEY]
    resume(deployed)
    assert (secret_of(deployed), revoked(deployed)) == (SECRET, [7])


def remove_and_join_again(world):
    world.do(remove_agent(stamp(), "vm"))
    add_join_token(world, 2)
    join(world, 2)


@pytest.mark.parametrize(
    "event",
    [
        lambda site: site.do(remove_agent(stamp(), "vm")),
        remove_and_join_again,
        lambda it: it.do(revoke_by_token(stamp(), accessor(1))),
        lambda it: it.do(expire(stamp(TTL_MS + 2000))),
        lambda it: it.register(WEB, on="vm"),
        lambda it: resume(it, secret=digest("another")),
        lambda it: resume(it, replace(WEB, name="payments")),
        lambda it: restore(it, list(encode(it.state))),
    ],
    ids=[
        "removed",
        "joined again",
        "token revoked",
        "expired",
        "registered anew",
        "digest",
        "name",
        "restore",
    ],
)
def test_suspended_credential_ends_for_good(deployed, event):
    deployed.do(with_suspension(deregister_node(stamp(), "vm")))
    event(deployed)
    resume(deployed)
    assert secret_of(deployed) is None


def reap(world, suspends_credentials=True):
    """Deregisters the node after its agent's certificate has expired, which ends the membership too."""
    report = reap_report(world.state[MEMBERS].get(("vm",)), suspends_credentials=suspends_credentials)
    world.do(report_agents(stamp(2 * FAR_MS), [report]))
    assert (secret_of(world), len(world.state[MEMBERS])) == (None, 0)


def join_again(world, returning=None):
    add_join_token(world, 2, world.state.time_ms)
    join(world, 2, returning)


def test_credential_works_again_when_its_machine_returns_after_a_week(deployed):
    reap(deployed)
    deployed.do(expire(stamp(2 * FAR_MS + 7 * TTL_MS)))
    join_again(deployed, Returning(is_certified=True))
    resume(deployed)
    assert secret_of(deployed) == SECRET


@pytest.mark.parametrize(
    "event",
    [
        lambda site: site.do(remove_agent(stamp(), "vm")),
        join_again,
        lambda it: it.do(revoke_by_token(stamp(), accessor(1))),
        lambda site: site.do(expire(stamp(2 * FAR_MS + AWAY_MS + 2000))),
    ],
    ids=["removed", "replaced", "token revoked", "expired"],
)
def test_credential_of_an_absent_machine_ends_for_good(deployed, event):
    reap(deployed)
    event(deployed)
    resume(deployed)
    assert secret_of(deployed) is None


def test_older_report_of_an_absent_machine_still_deletes_its_credentials(deployed):
    reap(deployed, suspends_credentials=False)
    resume(deployed)
    assert secret_of(deployed) is None


def test_withdrawn_credential_is_not_resumed(deployed):
    deployed.do(revoke_credential(stamp(), KEY))
    deployed.do(with_suspension(deregister_node(stamp(), "vm")))
    resume(deployed)
    assert secret_of(deployed) is None


def test_restore_keeps_newer_agent_and_instance_and_can_still_revoke_it(world):
    saved = list(encode(world.state))
    join(world)
    deploy(world)
    restore(world, saved)
    state = world.state
    assert secret_of(world) == SECRET
    assert [it.id for it in state[SERVICES].prefix(("vm",))] == ["web", "web-sidecar-proxy"]
    assert state[CHECKS].get(("vm", "ready")).status == "passing"
    assert (state[MEMBERS].get(("vm",)).accessor_id,) in state[TOKENS]
    assert leaves_of(state, agent_leaf_key("vm"))
    world.do(revoke_credential(stamp(), KEY))
    assert revoked(world) == [7]


def test_agent_keeps_the_maker_of_its_join_token_until_another_replaces_it(world):
    def made():
        return [it.kind for it in made_by_token(world.state, accessor(1))]

    command = create_join_token(stamp(), JoinToken(f"{2:016x}", CODE, "vm", expires_ms=FAR_MS))
    add_maker(world.state, command, accessor(1))
    world.do(command)
    saved = list(encode(world.state))
    join(world, 2)
    restore(world, saved)
    assert made() == ["agent", "join-token"]
    world.do(delete_join_token(stamp(), f"{2:016x}"))
    assert made() == ["agent"]
    join(world, 1)
    world.do(delete_join_token(stamp(), f"{1:016x}"))
    assert (made(), count_unrecorded(world.state, "")["agent"]) == ([], 1)


def test_restore_keeps_redeployed_instance_and_its_predecessor_stays_revoked(deployed):
    saved = list(encode(deployed.state))
    deploy(deployed, digest("newer"), serial=8)
    restore(deployed, saved)
    assert (secret_of(deployed), revoked(deployed)) == (digest("newer"), [7])


@pytest.mark.parametrize("service_id", ["web", ""], ids=["instance", "node"])
def test_restore_keeps_maintenance_that_began_after_the_snapshot(deployed, service_id):
    saved = list(encode(deployed.state))
    deployed.register(check("maintenance", service_id, "critical", on="vm"), on="vm")
    restore(deployed, saved)
    assert deployed.state[CHECKS].get(("vm", "maintenance")).status == "critical"


def with_newer_token(world):
    join(world)
    token_rows.put(world, token_rows.token(2))
    deploy(world, token=2)


def with_newer_rights(world):
    join(world)
    token_rows.put(world, token_rows.token(1, grants=Grants(service_identities=(ServiceIdentity("web"),))))
    deploy(world)


def with_deleted_token(world):
    join(world)
    deploy(world)
    world.do(delete_acl(stamp(), token=accessor(1)))


def with_newer_join_token(world):
    add_join_token(world, 2)
    join(world, 2)
    deploy(world)


def with_newer_root(world):
    world.do(set_roots(stamp(), [root("r2")], world.state.roots_epoch))
    join(world)
    deploy(world)


@pytest.mark.parametrize(
    "deployment",
    [with_newer_token, with_newer_rights, with_deleted_token, with_newer_join_token, with_newer_root],
)
def test_restore_drops_instance_that_restored_state_would_not_admit(world, deployment):
    saved = list(encode(world.state))
    deployment(world)
    restore(world, saved)
    assert secret_of(world) is None
    assert ("vm", "web") not in world.state[SERVICES]


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize(
    ("revocation", "table", "key"),
    [
        (delete_acl(stamp(), token=accessor(1)), TOKENS, (accessor(1),)),
        (revoke_credential(stamp(), KEY), CREDENTIALS, (KEY,)),
        (delete_join_token(stamp(), f"{1:016x}"), JOIN_TOKENS, (f"{1:016x}",)),
        (remove_agent(stamp(), "vm"), MEMBERS, ("vm",)),
        (remove_agent(stamp(), "vm"), SERVICES, ("vm", "web")),
    ],
    ids=["token", "credential", "join token", "agent", "instance of an agent"],
)
@pytest.mark.parametrize("is_old", [False, True], ids=["today", "0.5.0"])
def test_only_an_old_restore_revives_what_was_revoked(deployed, revocation, table, key, is_old):
    saved = list(encode(deployed.state))
    deployed.do(revocation)
    restore(deployed, saved, version=Since.RESTORES_KEEP_SECRETS_REVOKED - is_old)
    assert (key in deployed.state[table]) == is_old


def test_restore_keeps_a_join_token_used_an_agent_removed_and_the_bootstrap_done(world):
    saved = list(encode(world.state))
    join(world)
    world.do(remove_agent(stamp(), "vm"))
    world.do(bootstrap_acl(stamp(), token_rows.token(2, grants=Grants((GLOBAL_MANAGEMENT_ID,)))))
    restore(world, saved)
    assert world.state[JOIN_TOKENS].get((f"{1:016x}",)).redeemed_by == "vm"
    assert ("vm",) in world.state[REMOVED_AGENTS]
    assert bootstrapped_at(world.state)


def test_restore_revives_no_secret_whose_accessor_was_reused(world):
    saved = list(encode(world.state))
    world.do(delete_acl(stamp(), token=accessor(1)))
    token_rows.put(world, replace(token_rows.token(2), accessor_id=accessor(1)))
    restore(world, saved)
    assert (accessor(1),) not in world.state[TOKENS]


def test_credential_of_an_absent_machine_outlives_a_restore_of_an_earlier_snapshot(deployed):
    saved = list(encode(deployed.state))
    reap(deployed)
    restore(deployed, saved)
    assert secret_of(deployed) is None
    join_again(deployed, Returning(is_certified=True))
    resume(deployed)
    assert secret_of(deployed) == SECRET


def test_old_restore_keeps_nothing(world):
    saved = list(encode(world.state))
    join(world)
    deploy(world)
    restore(world, saved, version=Since.RESTORES_KEEP_RUNNING - 1)
    assert (secret_of(world), len(world.state[MEMBERS]), lineage_of(world.state).restored_ms) == (None, 0, 0)


def test_restore_into_new_servers_supersedes_old_ones_until_those_restore_too(world):
    saved, new = list(encode(world.state)), other_cluster()
    restore(new, saved)
    assert lineage_of(new.state).supersedes(lineage_of(world.state))
    assert new.state[LAST_RESTORE].former_servers == ("10.0.0.1:8502",)

    before = lineage_of(world.state)
    world.do(expire(stamp(5000)))
    restore(world, saved)
    assert not lineage_of(world.state).is_rival_of(before)
    assert world.state[LAST_RESTORE].former_servers == ()
    assert lineage_of(world.state).supersedes(lineage_of(new.state))


def test_recovery_supersedes_lost_servers_despite_slow_clock(world):
    add_server(world, "s2", "10.0.0.2")
    restore(world, list(encode(world.state)))
    recovered = with_recovery(world.state, "s1", "new-id", now_ms=0)
    assert lineage_of(recovered).supersedes(lineage_of(world.state))
    assert recovered[LAST_RESTORE].former_servers == ("10.0.0.2:8502",)
