"""Every refusal has exactly one row in the table."""

import pytest

from sidecar import errors
from sidecar.policy.local_replies import LOCAL_REPLIES, REFUSED_STREAM


def test_every_rejection_type_has_local_reply() -> None:
    assert set(LOCAL_REPLIES) == set(errors.RequestRefused.__subclasses__())


@pytest.mark.parametrize("refusal", LOCAL_REPLIES)
def test_every_local_reply_is_well_formed(refusal: type[errors.RequestRefused]) -> None:
    answer = LOCAL_REPLIES[refusal]
    assert 400 <= answer.http_status <= 599
    assert 0 < answer.grpc_status <= 16
    assert answer.grpc_message.isascii() and "%" not in answer.grpc_message  # needs no percent-encoding
    assert answer.reason.isidentifier()


def test_local_reply_reasons_are_unique() -> None:
    assert len({answer.reason for answer in LOCAL_REPLIES.values()}) == len(LOCAL_REPLIES)


@pytest.mark.invariant("retries")
def test_reply_for_a_dead_app_is_safe_to_retry_elsewhere() -> None:
    """The caller's proxy must learn that nothing was processed."""
    assert LOCAL_REPLIES[errors.AppUnreachable].reset_code == REFUSED_STREAM
