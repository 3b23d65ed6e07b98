"""What an append's answer means, whose turn a batch is, and that etcd only goes forward."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.errors import LogCorrupt
from registry.replica.etcd.errors import EtcdRolledBack, Gap
from registry.replica.etcd.order import (
    AppendResult,
    Batch,
    BatchBoundaries,
    History,
    Sequencer,
    evaluate_append,
)


def _batch(first: int, count: int = 1, writer: int = 7) -> Batch:
    return Batch(first, writer, tuple(b"%d" % index for index in range(first, first + count)))


def test_batches_are_accepted_once_and_in_order() -> None:
    order = Sequencer()
    assert order.accept_batch(_batch(1, 3)) == _batch(1, 3)
    assert order.accept_batch(_batch(1, 3)) is None
    assert order.accept_batch(_batch(4)) == _batch(4)
    assert (order.last_index, order.resume) == (4, 5)


@pytest.mark.invariant("consistency")
def test_index_gap_between_batches_is_detected() -> None:
    order = Sequencer()
    order.accept_batch(_batch(1))
    with pytest.raises(Gap, match="2 to 4"):
        order.accept_batch(_batch(5))
    assert order.last_index == 1


@pytest.mark.invariant("consistency")
@given(st.lists(st.integers(1, 5), min_size=1, max_size=12), st.randoms(use_true_random=False))
def test_reordered_and_duplicated_batches_produce_same_log(sizes: list[int], draw: random.Random) -> None:
    batches, first = [], 1
    for size in sizes:
        batches.append(_batch(first, size))
        first += size
    offered = [batch for batch in batches for _ in range(2)]
    draw.shuffle(offered)
    order, log = Sequencer(), list[bytes]()
    while order.last_index < first - 1:
        for batch in offered:
            try:
                if news := order.accept_batch(batch):
                    log += news.commands
            except Gap:
                continue
    assert log == [b"%d" % index for index in range(1, first)]


def test_batch_overlapping_snapshot_yields_only_newer_commands() -> None:
    order = Sequencer()
    order.skip_to(5, resume=4)
    assert order.accept_batch(_batch(1, 3)) is None
    assert order.accept_batch(_batch(4, 4)) == Batch(6, 7, (b"6", b"7"))
    order.skip_to(2, resume=1)
    assert (order.last_index, order.resume) == (7, 8), "an older snapshot takes nothing back"


def test_first_batch_after_snapshot_without_newer_commands_raises_log_corrupt() -> None:
    order = Sequencer()
    order.skip_to(5, resume=4)
    with pytest.raises(LogCorrupt, match="index 4"):
        order.accept_batch(_batch(4, 2))


def test_resume_index_is_start_of_batch_containing_next_command() -> None:
    boundaries = BatchBoundaries()
    boundaries.record_batch(_batch(1, 3), applied=0)
    boundaries.record_batch(_batch(4, 4), applied=2)
    assert [boundaries.resume_index(index) for index in range(2, 9)] == [1, 4, 4, 4, 4, 8, 9]
    boundaries.record_batch(_batch(8), applied=8)
    assert boundaries.resume_index(8) == 9


@pytest.mark.parametrize(
    ("succeeded", "tail", "writer", "fenced", "verdict"),
    [
        (True, 9, None, True, AppendResult.APPENDED),
        (False, 9, 7, False, AppendResult.APPENDED),  # the first attempt was carried out, its answer was lost
        (False, 9, 7, True, AppendResult.APPENDED),
        (False, 9, 8, False, AppendResult.TAKEN),
        (False, 9, 8, True, AppendResult.TAKEN),
        (False, 900, None, True, AppendResult.TAKEN),  # trimmed since
        (False, 4, None, True, AppendResult.DEPOSED),
        (False, 4, None, False, AppendResult.MISSING),
    ],
)
def test_append_outcome_is_derived_from_transaction_result(
    succeeded: bool, tail: int, writer: int | None, fenced: bool, verdict: AppendResult
) -> None:
    found = evaluate_append(_batch(5, 5), succeeded=succeeded, tail=tail, writer=writer, fenced=fenced)
    assert found is verdict


@pytest.mark.invariant("consistency")
def test_a_log_that_became_shorter_is_fatal() -> None:
    with pytest.raises(EtcdRolledBack, match="ends with index 3"):
        evaluate_append(_batch(5), succeeded=False, tail=3, writer=None, fenced=False)


@pytest.mark.invariant("consistency")
def test_decreasing_etcd_revision_is_fatal() -> None:
    history = History()
    history.check(1, 10, 0)
    history.check(1, 8, 7)  # asked before the other answer came
    assert history.revision == 10
    with pytest.raises(EtcdRolledBack, match="revision went back from 10 to 9"):
        history.check(1, 9, 10)
    with pytest.raises(EtcdRolledBack, match="etcd cluster id changed"):
        history.check(2, 99, 10)
