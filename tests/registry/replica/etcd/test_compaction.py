"""etcd's history: dropped where the user may do so, and said once where not."""

from collections.abc import Iterator
from typing import Any

import pytest
from structlog.testing import capture_logs

from registry.catalog.cross_table.registrations import register
from registry.replica.etcd import limits
from registry.replica.etcd.engine import EtcdLog
from registry.replica.etcd.errors import EtcdDenied, EtcdUnreachable, HistoryCompacted
from registry.replica.etcd.layout import prefix_end
from tests.support.control_plane.catalog import node, service, stamp
from tests.support.other_programs.etcd import EtcdCluster, Opener, running_etcd

pytestmark = [pytest.mark.peer("etcd"), pytest.mark.usefixtures("each_etcd")]


@pytest.fixture(scope="module")
def shared(each_etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with running_etcd(tmp_path_factory.mktemp("etcd")) as cluster:
        yield cluster


async def _snapshot(log: EtcdLog, name: str) -> int:
    """Writes, then a snapshot; answers its index."""
    await log.propose(register(stamp(), node(), [service(name)]))
    await log._write_snapshot()
    found = await log._snapshots.load()
    assert found
    return found.state.index


def _told(logs: list[Any]) -> list[Any]:
    return [line for line in logs if line["log_level"] in ("warning", "error")]


async def test_denied_compaction_is_logged_once_and_snapshots_continue(
    shared: EtcdCluster, opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As etcd answers since 3.5.28 and 3.6.9 whoever lacks the role root."""
    asked: list[int] = []

    async def refuse(revision: int) -> None:
        asked.append(revision)
        raise EtcdDenied("permission denied")

    monkeypatch.setattr("registry.replica.etcd.client.Etcd.compact", lambda _etcd, revision: refuse(revision))
    with capture_logs() as logs:
        log = await opened(shared.url("weft/refused"))
        (line,) = _told(logs)
        assert "auto-compaction" in line["remedy"] and "compaction=leave" in line["remedy"]
        assert [await _snapshot(log, f"s{number}") for number in range(3)] == [1, 2, 3]
        assert _told(logs) == [line]
    assert len(asked) == 3, "once at the start, and once for each snapshot but the first"
    assert log.status().is_leader


async def test_etcd_is_not_compacted_when_url_disables_compaction(
    shared: EtcdCluster, opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("registry.replica.etcd.client.Etcd.compact")
    log = await opened(shared.url("weft/left", "?compaction=leave"))
    assert [await _snapshot(log, f"s{number}") for number in range(3)] == [1, 2, 3]


async def _first_indexes(log: EtcdLog, revision: int = 0) -> list[int]:
    """Of the batches that etcd holds at this revision, or now."""
    found = await log._etcd.range(log._keys.logs, prefix_end(log._keys.logs), revision=revision)
    return [log._keys.first_index(row.key) for row in found.kvs]


async def test_new_leader_frees_what_the_previous_one_has_trimmed(
    shared: EtcdCluster, opened: Opener
) -> None:
    url = shared.url("weft/restarted")
    for name in ("first", "second"):
        log = await opened(url)
        await _snapshot(log, name)
        trimmed_at = log._etcd.history.revision
        await log.close()
    log = await opened(url)
    assert await _first_indexes(log, trimmed_at - 2) == [1, 2]
    await _snapshot(log, "third")
    assert await _first_indexes(log, trimmed_at) == [2]
    with pytest.raises(HistoryCompacted):
        await _first_indexes(log, trimmed_at - 1)


async def test_next_snapshot_completes_an_interrupted_trim(
    shared: EtcdCluster, opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TRIM_STEP_COMMANDS", 1)
    url = shared.url("weft/interrupted")
    log = await opened(url)
    for number in range(3):
        await log.propose(register(stamp(), node(), [service(f"s{number}")]))
    assert await _snapshot(log, "first") == 4
    real = log._etcd.txn

    async def txn(compares: Any, success: Any, *failure: Any) -> Any:
        if success[0].request_delete_range.key == log._keys.log(3):
            raise EtcdUnreachable("etcd does not answer")
        return await real(compares, success, *failure)

    monkeypatch.setattr(log._etcd, "txn", txn)
    assert await _snapshot(log, "second") == 5
    assert await _first_indexes(log) == [3, 4, 5]
    await log.close()

    log = await opened(url)
    assert await _snapshot(log, "third") == 6
    assert await _first_indexes(log) == [6]
