"""The log's time under a clock that jumps: it goes back, and nothing is deleted before its time."""

import pytest

from registry.acl.secrets import SealedSecret
from registry.catalog.cross_table.liveness import reap_report, report_agents, silent_report
from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.settling import settle_time
from registry.catalog.snapshot import decode, encode
from registry.catalog.tables.acl_tokens import TOKENS, Token
from registry.catalog.tables.authority import CaSettings
from registry.catalog.tables.credentials import mint_credential, record_leaf, revoke_credential
from registry.catalog.tables.join_tokens import JOIN_TOKENS, JoinToken, create_join_token
from registry.catalog.tables.last_backup import LAST_BACKUP, record_backup
from registry.catalog.tables.leaves import LEAVES
from registry.catalog.tables.log_time import LOG_TIME, SKEW_MS, TOKENS_GRACE_MS, Settled
from registry.catalog.tables.members import MEMBERS, redeem_join_token
from registry.catalog.tables.revocations import REVOCATIONS
from registry.catalog.tables.virtual_addresses import (
    ADDRESSES,
    FREED_ADDRESSES,
    REUSE_DELAY_MS,
    enable_addresses,
    enable_reuse_delay,
)
from tests.samples.logs import comparable, read_sample, replay
from tests.support.control_plane.acl import acl_id
from tests.support.control_plane.catalog import MemoryCatalog, digest, node, proxy, service, stamp
from weft.pb.catalog.v1.enrolment_pb2 import AgentLeaf

HOUR, DAY = 3_600_000, 86_400_000
NOW = 1_800_000_000_000
TTL = CaSettings().leaf_ttl_ms
KEY, SECRET, CODE = "dc1/n1/web", digest("secret"), b"c" * 32
JUMPS = [2 * HOUR, 4 * DAY, 200 * DAY, 3650 * DAY]


def settle(world: MemoryCatalog, time_ms: int, ran_ms: int = 0) -> None:
    row = world.state[LOG_TIME]
    world.do(settle_time(stamp(time_ms), ran_ms, row.index if row else 0))


def with_leaf(*, settled: bool = True) -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    world.register(service("web"))
    world.do(mint_credential(stamp(NOW), KEY, SECRET))
    world.do(record_leaf(stamp(NOW), KEY, SECRET, 1, NOW + TTL))
    if settled:
        settle(world, NOW)
    return world


def make_join_token(world: MemoryCatalog, time_ms: int, number: int = 1) -> tuple[str]:
    row = JoinToken(f"{number:016x}", CODE, "vm", expires_ms=time_ms + HOUR)
    world.do(create_join_token(stamp(time_ms), row))
    return (row.id,)


def make_acl_token(world: MemoryCatalog, time_ms: int) -> tuple[str]:
    """As the token of a new member."""
    [token_id] = make_join_token(world, time_ms, 99)
    row = Token(acl_id(1), SealedSecret(CODE, "key", b"n" * 12, b"sealed"), expires_ms=time_ms + HOUR)
    leaf = AgentLeaf(serial=b"\7", not_after_ms=time_ms + TTL)
    world.do(
        redeem_join_token(
            stamp(time_ms), token_id, CODE, node="vm", key_digest=SECRET, leaf=leaf, acl_token=row
        )
    )
    return (row.accessor_id,)


def revoked(world: MemoryCatalog) -> set[int]:
    return {row.serial for row in world.state[REVOCATIONS].values()}


@pytest.mark.invariant("clocks")
@pytest.mark.parametrize("jump", JUMPS)
@pytest.mark.parametrize("settled", [True, False], ids=["this version", "an older log"])
def test_log_time_recovers_from_one_wrong_timestamp(jump: int, settled: bool) -> None:
    world = with_leaf(settled=settled)
    world.do(register(stamp(NOW + jump), node()))
    settle(world, NOW + 1000)
    assert world.state.time_ms == NOW + 1000
    world.do(record_leaf(stamp(NOW + 2000), KEY, SECRET, 2, NOW + 2000 + TTL))
    make_join_token(world, NOW + 2000)
    assert decode(encode(world.state))[LOG_TIME] == world.state[LOG_TIME]


def test_late_or_repeated_command_does_not_rewind_log_time() -> None:
    world = with_leaf()
    first = world.log[-1]
    settle(world, NOW - SKEW_MS)
    assert world.state.time_ms == NOW
    world.do(register(stamp(NOW + HOUR), node()))
    world.do(first)
    assert world.state.time_ms == NOW + HOUR


@pytest.mark.invariant("clocks")
@pytest.mark.parametrize("jump", JUMPS)
def test_revoked_certificate_stays_revoked_across_clock_jump(jump: int) -> None:
    world = with_leaf()
    world.do(revoke_credential(stamp(NOW), KEY))
    settle(world, NOW + jump)
    settle(world, NOW + jump + HOUR, HOUR)
    settle(world, NOW + HOUR)
    assert revoked(world) == {1}


def test_revocation_made_under_fast_clock_survives_correction() -> None:
    world, ahead = with_leaf(), NOW + 200 * DAY
    settle(world, ahead)
    world.do(record_leaf(stamp(ahead), KEY, SECRET, 2, ahead + TTL))
    world.do(revoke_credential(stamp(ahead), KEY))
    settle(world, NOW)
    assert revoked(world) == {1, 2}


@pytest.mark.parametrize("jump", JUMPS)
def test_backward_clock_jump_expires_no_leaf_or_token(jump: int) -> None:
    world = with_leaf()
    key = make_join_token(world, NOW)
    before = world.state
    settle(world, NOW - jump)
    settle(world, NOW + 1000, 1000)
    assert list(world.state[LEAVES].values()) == list(before[LEAVES].values())
    assert world.state[JOIN_TOKENS].get(key) == before[JOIN_TOKENS].get(key)


def test_leaf_and_token_cleanup_after_long_outage_waits_for_enough_uptime() -> None:
    world, later = with_leaf(), NOW + 400 * DAY
    make_join_token(world, NOW)
    settle(world, later)
    assert world.state[LEAVES] and world.state[JOIN_TOKENS]
    settle(world, later + HOUR, HOUR)
    assert world.state[LEAVES] and not world.state[JOIN_TOKENS]
    settle(world, later + TTL + HOUR, TTL)
    assert not world.state[LEAVES]
    settle(world, later + TTL + HOUR + TOKENS_GRACE_MS, TOKENS_GRACE_MS)
    row = world.state[LOG_TIME]
    assert row.certificates == row.tokens == Settled(world.state.time_ms)


def test_second_clock_jump_is_trusted_only_after_its_own_delay() -> None:
    first = Settled(0).advance(0, HOUR, DAY)
    second = first.advance(DAY - 1, 100 * DAY, DAY).advance(1, 100 * DAY + 1, DAY)
    assert second.time_ms == DAY + HOUR


def test_duplicate_settle_time_command_does_not_double_count_uptime() -> None:
    world = with_leaf()
    index = world.state[LOG_TIME].index
    for _ in range(2):
        world.do(settle_time(stamp(NOW + 4 * DAY), 2 * DAY, index))
    assert world.state[LEAVES]


@pytest.mark.parametrize("settled", [True, False], ids=["this version", "an older log"])
def test_future_dated_tokens_keep_their_ttl_after_clock_correction(settled: bool) -> None:
    world, ahead = with_leaf(settled=settled), NOW + 200 * DAY
    join, acl = make_join_token(world, ahead), make_acl_token(world, ahead)
    settle(world, NOW)
    assert world.state[JOIN_TOKENS].get(join).expires_ms == NOW + HOUR
    assert world.state[TOKENS].get(acl).expires_ms == NOW + HOUR


def test_forward_clock_jump_does_not_remove_joined_agents() -> None:
    world, ahead = with_leaf(), NOW + 200 * DAY
    make_acl_token(world, NOW)
    settle(world, ahead)
    for report in (silent_report, reap_report):
        world.do(report_agents(stamp(ahead), [report(world.state[MEMBERS].get(("vm",)))]))
    settle(world, NOW)
    assert world.state[MEMBERS].get(("vm",)).silent_ms == NOW


def test_address_quarantine_is_unaffected_by_clock_jump() -> None:
    world, ahead = with_leaf(), NOW + 200 * DAY
    world.do(enable_addresses(stamp(NOW)))
    world.do(enable_reuse_delay(stamp(NOW)))
    world.register(proxy("a", "a"), proxy("b", "b"))
    numbers = {row.number for row in world.state[ADDRESSES].values()}
    world.do(deregister_services(stamp(NOW), "n1", ["a-sidecar-proxy"]))
    world.do(deregister_services(stamp(ahead), "n1", ["b-sidecar-proxy"]))
    world.register(proxy("c", "c"))
    assert world.state[ADDRESSES].get(("c",)).number not in numbers
    settle(world, NOW)
    assert [row.until_ms for row in world.state[FREED_ADDRESSES].values()] == [NOW + REUSE_DELAY_MS] * 2


@pytest.mark.invariant("clocks")
@pytest.mark.parametrize("release", ["52a86642", "9ff5510f"])
def test_log_with_clock_jumps_replays_same_as_in_earlier_release(release: str) -> None:
    """Only the second release delays the reuse of an address. Neither settles the time."""
    sample = read_sample(f"catalog-clocks-{release}")
    *_, state = replay(sample["log"])
    assert comparable(encode(state)) == comparable(sample["snapshots"][state.index])


def test_future_backup_time_is_clamped_on_clock_correction() -> None:
    world = with_leaf()
    world.do(record_backup(stamp(NOW + 200 * DAY), 5, "s1", scheduled=False))
    settle(world, NOW + HOUR)
    assert world.state[LAST_BACKUP].time_ms == NOW + HOUR
