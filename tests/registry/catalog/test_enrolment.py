"""Join tokens and members: one use, one node, one key; and what the end of a membership takes along."""

from contextlib import nullcontext
from typing import Any

import pytest

from registry.acl.secrets import SealedSecret
from registry.catalog.apply import raise_if_refused
from registry.catalog.cross_table import liveness
from registry.catalog.cross_table.machine_lists import change_machine
from registry.catalog.expiry import expire, is_expiry_due
from registry.catalog.old_logs import Since
from registry.catalog.servers import ID_META, SERVER_SERVICE
from registry.catalog.snapshot import decode, encode
from registry.catalog.tables import removed_agents
from registry.catalog.tables.acl_roles import Grants, NodeIdentity
from registry.catalog.tables.acl_tokens import Token, get_token
from registry.catalog.tables.checks import NODE_ALIVE_ID
from registry.catalog.tables.cluster_version import CLUSTER_VERSION, COMMAND_VERSION, ClusterVersion
from registry.catalog.tables.join_tokens import (
    JOIN_TOKENS,
    JOIN_TOKENS_BY_END,
    WATCH_JOIN_TOKENS,
    JoinToken,
    create_join_token,
    delete_join_token,
)
from registry.catalog.tables.leaves import leaves_of
from registry.catalog.tables.members import (
    AGAIN,
    JOINED,
    MEMBERS,
    WATCH_MEMBERS,
    agent_leaf,
    agent_leaf_key,
    record_agent_leaf,
    redeem_join_token,
    remove_agent,
)
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.secret_generations import SECRET_GENERATIONS, generation_of
from registry.catalog.tables.services import Service
from registry.errors import Conflict, CredentialRefused, InvalidCommand
from tests.support.control_plane.acl import acl_id
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    digest,
    node,
    read_check,
    root,
    set_roots,
    stamp,
)
from weft.pb.catalog.v1.enrolment_pb2 import AgentLeaf

ID, CODE = "0123456789abcdef", b"c" * 32
KEY, OTHER_KEY = digest("key"), digest("other key")
HOUR_MS = 3_600_000


@pytest.fixture
def world() -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    world.do(create_join_token(stamp(), token()))
    return world


def token(**fields: Any) -> JoinToken:
    return JoinToken(**{"id": ID, "secret_code": CODE, "node": "vm-1", "expires_ms": HOUR_MS, **fields})


def leaf(serial: int = 7, not_after_ms: int = 100_000, epoch: int = 0) -> AgentLeaf:
    return AgentLeaf(
        serial=serial.to_bytes(4, "big").lstrip(b"\0"), not_after_ms=not_after_ms, roots_epoch=epoch
    )


def acl_token(n: int = 1, name: str = "vm-1") -> Token:
    sealed = SealedSecret(n.to_bytes(32, "big"), "key", b"n" * 12, b"sealed")
    return Token(acl_id(n), sealed, grants=Grants(node_identities=(NodeIdentity(name, "dc1"),)))


def redeem(world: MemoryCatalog, version: int = COMMAND_VERSION, **given: Any) -> str:
    """The value of a redemption that must succeed."""
    fields = {"node": "vm-1", "key_digest": KEY, "leaf": leaf(), "acl_token": None, **given}
    token_id, code = fields.pop("token_id", ID), fields.pop("code", CODE)
    command = redeem_join_token(stamp(fields.pop("time_ms", 1_000)), token_id, code, **fields)
    command.version = version
    done = world.attempt(command)
    raise_if_refused(done.answer)
    return done.answer.value


def serials(world: MemoryCatalog, name: str = "vm-1") -> list[int]:
    return [row.serial for row in leaves_of(world.state, agent_leaf_key(name))]


def test_join_token_is_single_use(world: MemoryCatalog) -> None:
    assert redeem(world, acl_token=acl_token()) == JOINED
    member = world.state[MEMBERS].get(("vm-1",))
    assert member is not None
    assert (member.join_token, member.accessor_id) == (ID, acl_id(1))
    assert get_token(world.state, acl_id(1)) is not None
    assert serials(world) == [7]
    assert agent_leaf(world.state, "vm-1", 7, 1_000) is not None
    with pytest.raises(CredentialRefused, match="used already"):
        redeem(world, key_digest=OTHER_KEY)


@pytest.mark.invariant("credentials")
def test_only_same_key_can_redeem_token_again(world: MemoryCatalog) -> None:
    redeem(world, acl_token=acl_token())
    assert redeem(world, leaf=leaf(8), acl_token=acl_token(2)) == AGAIN
    assert serials(world) == [7, 8]
    assert get_token(world.state, acl_id(2)) is None  # the first answer's token is the one in force
    for given in ({"key_digest": OTHER_KEY}, {"code": b"x" * 32}, {"node": "vm-2"}):
        with pytest.raises(CredentialRefused):
            redeem(world, **given)


@pytest.mark.invariant("credentials")
def test_join_fails_on_wrong_node_wrong_secret_or_expired_token(world: MemoryCatalog) -> None:
    refused: list[dict[str, Any]] = [
        {"node": "vm-2"},
        {"node": "vm-10"},
        {"token_id": "ffffffffffffffff"},
        {"code": b"x" * 32},
        {"time_ms": HOUR_MS},
    ]
    for given in refused:
        with pytest.raises(CredentialRefused):
            redeem(world, **given)
    assert len(world.state[MEMBERS]) == 0


@pytest.mark.invariant("credentials")
def test_unknown_token_and_wrong_secret_give_same_error(world: MemoryCatalog) -> None:
    said = set()
    for given in ({"token_id": "ffffffffffffffff"}, {"code": b"x" * 32}):
        with pytest.raises(CredentialRefused) as refusal:
            redeem(world, **given)
        said.add(str(refusal.value))
    assert len(said) == 1


def test_node_prefix_join_token_admits_one_new_node_with_matching_name() -> None:
    world = MemoryCatalog.set_up()
    for number in range(3):
        row = token(id=f"{number:016x}", node="web-", prefix=True)
        world.do(create_join_token(stamp(), row))
    assert redeem(world, token_id=f"{0:016x}", node="web-1") == JOINED
    with pytest.raises(Conflict, match="has joined already"):
        redeem(world, token_id=f"{1:016x}", node="web-1", key_digest=OTHER_KEY)
    with pytest.raises(CredentialRefused):
        redeem(world, token_id=f"{1:016x}", node="db-1")
    assert redeem(world, token_id=f"{1:016x}", node="web-2") == JOINED


@pytest.mark.invariant("server-identity")
def test_agent_cannot_join_with_server_node_name(world: MemoryCatalog) -> None:
    row = Service("vm-1", SERVER_SERVICE, SERVER_SERVICE, "dc1", meta={ID_META: "s1"})
    world.register(row, on="vm-1")
    with pytest.raises(CredentialRefused, match="registry server"):
        redeem(world)


def test_rejoining_revokes_previous_credentials_of_node(world: MemoryCatalog) -> None:
    redeem(world, acl_token=acl_token())
    world.do(create_join_token(stamp(), token(id="f" * 16)))
    assert redeem(world, token_id="f" * 16, key_digest=OTHER_KEY, leaf=leaf(9), acl_token=acl_token(2))
    assert serials(world) == [9]
    assert get_token(world.state, acl_id(1)) is None
    assert get_token(world.state, acl_id(2)) is not None
    with pytest.raises(CredentialRefused):
        redeem(world)  # the first token's key is no member's any more


@pytest.mark.invariant("rotation")
def test_join_rejected_by_ca_root_change_does_not_consume_token(world: MemoryCatalog) -> None:
    world.do(set_roots(stamp(), [root("r1")], 0))
    with pytest.raises(Conflict, match="roots have changed"):
        redeem(world, leaf=leaf(epoch=2))
    assert len(world.state[MEMBERS]) == 0
    assert redeem(world, leaf=leaf(epoch=1)) == JOINED


@pytest.mark.invariant("credentials")
def test_renewal_requires_valid_certificate(world: MemoryCatalog) -> None:
    redeem(world)
    world.do(record_agent_leaf(stamp(), "vm-1", 7, leaf(8)))
    assert serials(world) == [7, 8]  # the old one goes on until it ends
    for name, proof in (("vm-1", 9), ("vm-2", 7)):
        with pytest.raises(CredentialRefused):
            world.do(record_agent_leaf(stamp(), name, proof, leaf(10)))
    with pytest.raises(CredentialRefused):
        world.do(record_agent_leaf(stamp(200_000), "vm-1", 7, leaf(10, 300_000)))


@pytest.mark.invariant("revocation")
def test_removing_agent_revokes_all_its_credentials(world: MemoryCatalog) -> None:
    redeem(world, acl_token=acl_token())
    world.register(on="vm-1")
    assert WATCH_MEMBERS in world.do(remove_agent(stamp(), "vm-1"))
    assert serials(world) == []
    assert agent_leaf(world.state, "vm-1", 7, 1_000) is None
    assert get_token(world.state, acl_id(1)) is None
    assert world.state[NODES].get(("vm-1",)) is None
    with pytest.raises(CredentialRefused):
        redeem(world)  # not even by the key that it joined with
    assert world.attempt(remove_agent(stamp(), "vm-1")).answer.value == ""


def test_deleting_join_token_blocks_joins_but_keeps_members(world: MemoryCatalog) -> None:
    redeem(world)
    world.do(delete_join_token(stamp(), ID))
    assert world.state[MEMBERS].get(("vm-1",)) is not None
    with pytest.raises(CredentialRefused):
        redeem(world)
    assert world.attempt(delete_join_token(stamp(), ID)).answer.value == ""


@pytest.mark.invariant("clocks")
def test_join_token_expires_by_command_timestamp(world: MemoryCatalog) -> None:
    assert not is_expiry_due(world.state, HOUR_MS - 1)
    assert is_expiry_due(world.state, HOUR_MS)
    assert world.do(expire(stamp(HOUR_MS))) == {WATCH_JOIN_TOKENS}
    assert len(world.state[JOIN_TOKENS]) == len(world.state[JOIN_TOKENS_BY_END]) == 0


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"id": "short"}, "ID"),
        ({"secret_code": b"short"}, "Secret"),
        ({"node": "no/slash"}, "Node"),
        ({"node": "", "prefix": True}, "NodePrefix"),
        ({"expires_ms": 1_500}, "ExpirationTTL"),
        ({"expires_ms": 10**13}, "ExpirationTTL"),
        ({"description": "x" * 513}, "Description"),
    ],
)
def test_invalid_join_token_error_gives_field(fields: dict[str, Any], named: str) -> None:
    with pytest.raises(InvalidCommand, match=named):
        MemoryCatalog.set_up().do(create_join_token(stamp(), token(**fields)))


@pytest.mark.invariant("secrets")
def test_join_token_repr_hides_secret(world: MemoryCatalog) -> None:
    assert repr(CODE) not in repr(world.state[JOIN_TOKENS].get((ID,)))


# The life of a member


@pytest.fixture
def member(world: MemoryCatalog) -> MemoryCatalog:
    redeem(world)
    report(world, liveness.alive_report("vm-1", node("vm-1")))
    return world


def report(world: MemoryCatalog, *reports: Any, time_ms: int = 1_000) -> str:
    done = world.attempt(liveness.report_agents(stamp(time_ms), reports))
    raise_if_refused(done.answer)
    return done.answer.value


def status(world: MemoryCatalog, name: str = "vm-1") -> str:
    found = read_check(world.state, name, NODE_ALIVE_ID).rows
    return found.status if found else ""


def the_member(world: MemoryCatalog) -> Any:
    return world.state[MEMBERS].get(("vm-1",))


def test_liveness_report_registers_node_only_for_joined_agent(member: MemoryCatalog) -> None:
    assert status(member) == "passing"
    assert report(member, liveness.alive_report("vm-1", None)) == "1"
    assert report(member, liveness.alive_report("stranger", node("stranger"))) == "0"
    assert member.state[NODES].get(("stranger",)) is None


@pytest.mark.invariant("rights")
def test_liveness_report_can_register_only_reporting_node(world: MemoryCatalog) -> None:
    redeem(world)
    assert report(world, liveness.alive_report("vm-1", node("n1"))) == "0"
    assert report(world, liveness.alive_report("vm-1", node("vm-1", address="0.0.0.0"))) == "0"
    assert world.state[NODES].get(("vm-1",)) is None


def test_silent_agent_turns_critical_and_recovers_when_alive(member: MemoryCatalog) -> None:
    assert report(member, liveness.silent_report(the_member(member)), time_ms=5_000) == "1"
    assert (status(member), the_member(member).silent_ms) == ("critical", 5_000)
    assert report(member, liveness.alive_report("vm-1", None)) == "1"
    assert (status(member), the_member(member).silent_ms) == ("passing", 0)


def test_stale_liveness_report_is_ignored(member: MemoryCatalog) -> None:
    late = liveness.silent_report(the_member(member))
    report(member, liveness.silent_report(the_member(member)))
    report(member, liveness.alive_report("vm-1", None))
    assert report(member, late) == "0"
    assert status(member) == "passing"


def test_reaped_node_can_return_while_certificate_is_valid(member: MemoryCatalog) -> None:
    report(member, liveness.silent_report(the_member(member)))
    assert report(member, liveness.reap_report(the_member(member)), time_ms=50_000) == "1"
    assert member.state[NODES].get(("vm-1",)) is None
    assert report(member, liveness.alive_report("vm-1", node("vm-1"))) == "1"
    assert status(member) == "passing"


def test_reaping_node_with_expired_certificate_deletes_membership(world: MemoryCatalog) -> None:
    redeem(world, acl_token=acl_token())
    report(world, liveness.alive_report("vm-1", node("vm-1")))
    report(world, liveness.silent_report(the_member(world)))
    report(world, liveness.reap_report(the_member(world)), time_ms=100_000)
    assert len(world.state[MEMBERS]) == 0
    assert get_token(world.state, acl_id(1)) is None


def test_join_tokens_and_members_survive_snapshot(member: MemoryCatalog) -> None:
    again = decode(encode(member.state))
    assert list(again[MEMBERS].values()) == list(member.state[MEMBERS].values())
    assert list(again[JOIN_TOKENS_BY_END].items()) == list(member.state[JOIN_TOKENS_BY_END].items())


def test_a_reusable_token_lets_in_any_number_of_new_nodes() -> None:
    world = MemoryCatalog.set_up()
    world.do(create_join_token(stamp(), token(node="", prefix=True, reusable=True)))
    assert redeem(world, node="vm-1") == JOINED
    assert redeem(world, node="vm-1") == AGAIN, "the answer was lost"
    assert redeem(world, node="vm-2", key_digest=OTHER_KEY) == JOINED
    with pytest.raises(Conflict, match=r"has joined already: use another name$"):
        redeem(world, node="vm-1", key_digest=digest("a third key"))
    assert [key for (key,), _ in world.state[MEMBERS].items()] == ["vm-1", "vm-2"]
    assert decode(encode(world.state))[JOIN_TOKENS].get((ID,)).reusable


def test_reusable_join_token_cannot_be_bound_to_single_node() -> None:
    with pytest.raises(InvalidCommand, match="Reusable"):
        MemoryCatalog.set_up().do(create_join_token(stamp(), token(reusable=True)))


def test_a_reusable_token_may_last_for_years() -> None:
    world = MemoryCatalog.set_up()
    long_ms = 9 * 365 * 24 * HOUR_MS
    world.do(create_join_token(stamp(), token(node="", prefix=True, reusable=True, expires_ms=long_ms)))
    with pytest.raises(InvalidCommand, match="720h"):
        world.do(create_join_token(stamp(), token(id="f" * 16, expires_ms=long_ms)))


def test_log_refuses_the_second_of_two_joins_whose_names_differ_in_case() -> None:
    world = MemoryCatalog.set_up()
    world.do(create_join_token(stamp(), token(node="", prefix=True, reusable=True)))
    assert redeem(world, node="VM-1") == JOINED
    with pytest.raises(Conflict, match="DNS takes vm-1 for the node VM-1"):
        redeem(world, node="vm-1", key_digest=OTHER_KEY)
    assert redeem(world, node="vm-10") == JOINED
    old = Since.NAMESAKES_REFUSED - 1
    assert redeem(world, node="vm-1", key_digest=OTHER_KEY, version=old) == JOINED, "it keeps its result"
    assert redeem(world, node="vm-1", key_digest=OTHER_KEY) == AGAIN


@pytest.mark.parametrize(
    ("spelling", "silent_ms", "is_replaced"),
    [("vm-1", 0, False), ("vm-1", 1_000, True), ("vm.1", 0, True), ("VM.1.", 0, True), ("", 0, True)],
)
def test_log_lets_no_other_host_replace_a_live_agent(world, spelling, silent_ms, is_replaced):
    """An agent of an earlier release has no spelling, and must be replaceable once its machine is rebuilt."""
    redeem(world, spelling=spelling)
    if silent_ms:
        report(world, liveness.silent_report(the_member(world)), time_ms=silent_ms)
    world.do(create_join_token(stamp(), token(id="f" * 16)))
    with nullcontext() if is_replaced else pytest.raises(Conflict, match=r"vm\.1 becomes the node vm-1"):
        redeem(world, token_id="f" * 16, key_digest=OTHER_KEY, spelling="vm.1")
    assert (world.state[MEMBERS].get(("vm-1",)).join_token != ID) == is_replaced


def listing(world: MemoryCatalog, version: int, *, add: bool) -> None:
    entries = (["web"], []) if add else ([], ["web"])
    command = change_machine(stamp(), "vm-1", *entries, "operator")
    command.version = version
    world.do(command)


def test_each_revocation_gives_a_new_generation_that_a_snapshot_keeps(world: MemoryCatalog) -> None:
    redeem(world)
    generations = []
    for add in (True, False, True, False):
        listing(world, COMMAND_VERSION, add=add)
        generations.append(generation_of(decode(encode(world.state)), "vm-1", "web"))
    assert generations == [0, 1_000, 1_000, 1_001]


def test_revocations_of_an_old_log_leave_no_generation(world: MemoryCatalog) -> None:
    version = Since.SECRET_GENERATIONS - 1
    world.state = world.state.replace(slots=world.state.slots | {CLUSTER_VERSION: ClusterVersion(version)})
    redeem(world, version)
    for add in (True, False, True):
        listing(world, version, add=add)
    removal = remove_agent(stamp(), "vm-1")
    removal.version = version
    world.do(removal)
    assert not len(world.state[SECRET_GENERATIONS])


def test_late_command_of_the_previous_version_revives_no_secret(world: MemoryCatalog) -> None:
    redeem(world)
    for add in (True, False):
        listing(world, COMMAND_VERSION, add=add)
    listing(world, Since.SECRET_GENERATIONS - 1, add=True)
    assert generation_of(world.state, "vm-1", "web") == 1_000


def test_generations_go_once_the_removal_is_forgotten(world: MemoryCatalog, monkeypatch) -> None:
    monkeypatch.setattr(removed_agents, "REMOVED_AGENTS_MAX", 1)
    redeem(world)
    listing(world, COMMAND_VERSION, add=True)
    world.do(remove_agent(stamp(), "vm-1"))
    assert generation_of(world.state, "vm-1", "web")
    world.do(remove_agent(stamp(), "vm-2"))
    assert not len(world.state[SECRET_GENERATIONS])
