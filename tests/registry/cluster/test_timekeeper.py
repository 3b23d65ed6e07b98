"""A running server whose clock jumps and is set right."""

import os
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ca.rotation import Phase
from registry.backup.snapshot_saver import create_archive
from registry.catalog.tables.authority import read_authority
from registry.catalog.tables.experiments import EXPERIMENTS
from registry.catalog.tables.log_time import LOG_TIME
from registry.catalog.tables.revocations import REVOCATIONS
from registry.catalog.tables.roots import ROOTS, active_root
from registry.cluster import timekeeper
from registry.cluster.timekeeper import Timekeeper
from registry.processes import leader_loop
from registry.replica.writer import Writer
from tests.support.control_plane.registry import Client, running_registry
from tests.support.faults.clocks import DAY_S, HOUR_S, MovedClock, moved_system_clock
from tests.support.waiting import until
from weft.identity.svid import Verifier
from weft.kernel.clock import utc_now

LEAF = "/v1/agent/connect/ca/leaf/web"
ROTATE = "/v1/connect/ca/configuration?rotate"


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> MovedClock:
    monkeypatch.setattr(timekeeper, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(timekeeper, "HOUSEKEEPING_S", 0.01)
    monkeypatch.setattr(leader_loop, "POLL_INTERVAL_S", 0.02)
    return moved_system_clock(monkeypatch)


async def jump(client: Client, clock: MovedClock, ahead_s: float) -> None:
    clock.ahead_s = ahead_s
    view = client.registry.log.view
    await until(lambda: bool(row := view()[LOG_TIME]) and abs(row.time_ms / 1000 - clock.wall()) < 60)
    await turn(client)


async def turn(client: Client) -> None:
    """Takes all steps of the CA that are due."""
    while await client.registry.rotation.step():
        pass


async def assert_signs(client: Client) -> None:
    """A leaf that a machine with a right clock accepts."""
    chain = x509.load_pem_x509_certificates((await client.get(LEAF))["CertPEM"].encode())
    roots = [row.certificate_der for row in client.registry.log.view()[ROOTS].values()]
    chain_der = [it.public_bytes(Encoding.DER) for it in chain]
    Verifier({client.registry.trust_domain: roots}).verify(chain_der, utc_now())


@pytest.mark.invariant("clocks")
@pytest.mark.parametrize("ahead_s", [2 * HOUR_S, 200 * DAY_S, 7300 * DAY_S, -2 * HOUR_S, -7300 * DAY_S])
async def test_ca_issues_leaves_after_clock_jump_is_corrected(clock: MovedClock, ahead_s: float) -> None:
    async with running_registry() as client:
        await client.register({"Name": "web", "Port": 80})
        await client.get(LEAF)
        await client.put("/v1/agent/service/deregister/web")
        first = active_root(client.registry.log.view())
        await jump(client, clock, ahead_s)
        await client.get(LEAF)
        await jump(client, clock, 0)
        await assert_signs(client)
        state = client.registry.log.view()
        assert len(state[REVOCATIONS]) == 1
        assert first.signing_key_id in {row.signing_key_id for row in state[ROOTS].values()}


async def test_cluster_bootstrapped_under_fast_clock_recovers(clock: MovedClock, tmp_path: Path) -> None:
    clock.ahead_s = 200 * DAY_S
    async with running_registry(data_dir=tmp_path / "data") as client:
        await client.get(LEAF)
    clock.ahead_s = 0
    async with running_registry(data_dir=tmp_path / "data") as client:
        await turn(client)
        await assert_signs(client)
        [own, root] = x509.load_pem_x509_certificates(client.registry.identity.key_and_chain()[1])
        assert root.not_valid_before_utc <= own.not_valid_before_utc <= utc_now()


@pytest.mark.parametrize("rotates_ahead", [True, False])
async def test_old_root_retires_on_time_despite_clock_jump(clock: MovedClock, rotates_ahead: bool) -> None:
    async with running_registry() as client:
        await jump(client, clock, 200 * DAY_S)
        await client.get(LEAF)
        await jump(client, clock, 200 * DAY_S if rotates_ahead else 0)
        await client.put(ROTATE, {})
        await turn(client)
        for ahead_s in (400 * DAY_S, 0):
            await jump(client, clock, ahead_s)
            assert read_authority(client.registry.log.view()).rows.phase is Phase.SWITCHED
        await assert_signs(client)
        clock.passed_s = 73 * HOUR_S
        await turn(client)
        assert read_authority(client.registry.log.view()).rows.phase is Phase.STEADY


@pytest.mark.parametrize("is_older", [False, True], ids=["this version", "an older snapshot"])
async def test_future_dated_snapshot_restores(clock: MovedClock, tmp_path: Path, is_older: bool) -> None:
    async with running_registry(data_dir=tmp_path / "data") as client:
        await jump(client, clock, 200 * DAY_S)
        await client.put(ROTATE, {})
        await turn(client)
        if is_older:
            del client.registry.log.view().slots[LOG_TIME]
        with (await create_archive(client.registry.log, 0))[1] as file:
            archive = file.read()
        await jump(client, clock, 0)
        await client.put("/v1/snapshot", archive)
        await jump(client, clock, 0)
        await assert_signs(client)
        retire_at_s = read_authority(client.registry.log.view()).rows.retire_at_ms / 1000
        assert retire_at_s < clock.wall() + 73 * HOUR_S


async def test_future_dated_experiment_ends_on_clock_correction(clock: MovedClock) -> None:
    async with running_registry() as client:
        await jump(client, clock, 4 * DAY_S)
        experiment = {"Name": "reset", "Service": "web", "Duration": "5m", "Fault": {"Reset": True}}
        await client.put("/v1/mesh/chaos/experiment", experiment)
        await jump(client, clock, 0)
        await until(lambda: not any(it.runs for it in client.registry.log.view()[EXPERIMENTS].values()))


async def test_steady_clock_causes_no_log_write(clock: MovedClock) -> None:
    async with running_registry() as client:
        log = client.registry.log
        keeper = Timekeeper(log, Writer(log, clock, os.urandom))
        await keeper.check_clock()
        before = log.view()[LOG_TIME]
        clock.passed_s = 300
        await keeper.check_clock(expire_rows=True)
        assert log.view()[LOG_TIME] == before
