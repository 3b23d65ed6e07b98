"""What two servers may say to each other, when, and what becomes of anything else."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.catalog.tables.cluster_version import COMMAND_VERSION, PREVIOUS_VERSION
from registry.replica import limits
from registry.replica.errors import PeerRefused
from registry.replica.handshake import PROTOCOL, LocalInfo, refusal_reason
from registry.replica.lanes import Kind, Lane, Outbox
from registry.replica.session import ALLOWED_KINDS, PeerMessage, Phase, Session
from weft.pb.raft.v1 import raft_pb2 as pb
from weft.protocol.releases import PREVIOUS_RELEASE, THIS_RELEASE, too_old

KNOWN = LocalInfo("b", "cluster", PREVIOUS_VERSION)
HELLO = pb.Hello(cluster_id="cluster", sender="a", receiver="b", address="h:1")
OPENING = pb.Opening(protocol=PROTOCOL, version=PREVIOUS_VERSION, hello=HELLO)
OPENED = pb.Opened(protocol=PROTOCOL, version=PREVIOUS_VERSION, accepted=pb.Accepted())


def _pass(sender: Session, receiver: Session) -> list[PeerMessage]:
    said: list[PeerMessage] = []
    while data := sender.outbox.take_frames(2**30):
        said += receiver.receive(data)
    return said


def _talking() -> tuple[Session, Session]:
    caller, called = Session(Phase.CALLING), Session(Phase.CALLED)
    caller.open(OPENING)
    assert _pass(caller, called) == [OPENING]
    called.accept(OPENED)
    assert _pass(called, caller) == [OPENED]
    return caller, called


def test_dialler_sends_messages_and_calls_and_receives_replies() -> None:
    caller, called = _talking()
    beat, append = pb.Message(heartbeat=pb.Heartbeat(round=1)), pb.Message(append=pb.Append(commit=3))
    chunk = pb.Message(install_snapshot=pb.InstallSnapshot(chunk=b"x" * 200_000))
    call = pb.Call(id=1, command=b"c")
    for said in (chunk, append, beat):
        assert caller.send(said)
    assert caller.call(call)
    assert _pass(caller, called) == [beat, append, call, chunk]
    called.send_answer(pb.Answer(id=1, index=9))
    assert _pass(called, caller) == [pb.Answer(id=1, index=9)]


@pytest.mark.parametrize("phase", Phase)
@pytest.mark.parametrize("kind", Kind)
def test_message_in_wrong_phase_is_rejected(phase: Phase, kind: Kind) -> None:
    session, outbox = Session(phase), Outbox()
    outbox.put(Lane.BEAT, kind, b"")
    if kind in ALLOWED_KINDS[phase]:
        assert len(session.receive(outbox.take_frames(100))) == 1
    else:
        with pytest.raises(PeerRefused, match=rf"unexpected {kind.name.lower()} message"):
            session.receive(outbox.take_frames(100))


def test_close_drops_queued_messages_and_sends_truncated_reason() -> None:
    caller, called = _talking()
    called.send_answer(pb.Answer(id=1))
    called.close("x" * 1000)
    assert _pass(called, caller) == [pb.Closing(reason="x" * limits.REASON_CHARS_MAX)]


def test_oversized_opening_message_is_rejected() -> None:
    outbox = Outbox()
    outbox.put(Lane.BEAT, Kind.OPENING, bytes(limits.OPENING_BYTES_MAX + 1))
    with pytest.raises(PeerRefused, match="over the limit"):
        Session(Phase.CALLED).receive(outbox.take_frames(2**30))


def test_send_queue_is_bounded() -> None:
    caller, _ = _talking()
    for _ in range(limits.LINK_MESSAGES_MAX):
        assert caller.send(pb.Message())
    assert not caller.send(pb.Message())
    caller, _ = _talking()
    big = pb.Call(command=bytes(limits.LINK_BYTES_MAX // 4))
    assert [caller.call(big) for _ in range(6)] == [True] * 4 + [False] * 2
    assert not caller.send(pb.Message())


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (
            {"cluster_id": "another"},
            "this is cluster cluster, but the caller's is another: the servers belong to two clusters",
        ),
        ({"cluster_id": ""}, "but the caller's is none"),
        ({"receiver": "c"}, "this is server b, not c: that one has moved"),
        ({"sender": "b"}, "two servers must not share a data directory"),
        ({"sender": "x" * 1000}, "id is invalid or equals ours"),
        ({"address": ""}, "sent no valid address"),
    ],
)
def test_mismatched_hello_is_rejected(change: dict[str, str], why: str) -> None:
    assert refusal_reason(OPENING, KNOWN) == ""
    wrong = pb.Opening()
    wrong.CopyFrom(OPENING)
    for field, value in change.items():
        setattr(wrong.hello, field, value)
    assert why in refusal_reason(wrong, KNOWN)


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    ("version", "cluster_version", "reason"),
    [
        (PREVIOUS_VERSION - 1, PREVIOUS_VERSION, too_old("the server at h:1")),
        (PREVIOUS_VERSION, PREVIOUS_VERSION, ""),
        (
            PREVIOUS_VERSION,
            COMMAND_VERSION,
            f"the server at h:1 runs {PREVIOUS_RELEASE}, its cluster {THIS_RELEASE}: upgrade it",
        ),
        (COMMAND_VERSION + 1, COMMAND_VERSION, ""),
    ],
)
def test_server_below_the_clusters_version_may_only_ask_who_answers(version, cluster_version, reason):
    local = KNOWN._replace(version=cluster_version)
    opening = partial(pb.Opening, protocol=PROTOCOL, version=version)
    assert refusal_reason(opening(hello=HELLO), local) == reason
    assert refusal_reason(opening(join=pb.JoinRequest(server_id="a", address="h:1")), local) == reason
    assert refusal_reason(opening(identify=pb.IdentifyRequest()), local) == ""


def test_unbootstrapped_server_rejects_raft_connections() -> None:
    assert refusal_reason(OPENING, LocalInfo("b", "", 3)) == "server b belongs to no cluster yet"


@given(
    st.sampled_from(Phase),
    st.lists(
        st.tuples(
            st.sampled_from(Lane),
            st.sampled_from(Kind),
            st.one_of(
                st.binary(max_size=40),
                st.sampled_from([OPENING, OPENED, pb.Answer(id=1), pb.Call(command=b"x")]).map(
                    lambda it: it.SerializeToString()
                ),
            ),
        ),
        max_size=6,
    ),
)
def test_arbitrary_messages_are_accepted_or_rejected_cleanly(
    phase: Phase, messages: list[tuple[Lane, Kind, bytes]]
) -> None:
    session, outbox = Session(phase), Outbox()
    for lane, kind, body in messages:
        outbox.put(lane, kind, body)
        try:
            for said in session.receive(outbox.take_frames(2**30)):
                if isinstance(said, pb.Opening):
                    assert isinstance(refusal_reason(said, KNOWN), str)
                    session.accept(OPENED)
        except PeerRefused as error:
            assert "\n" not in str(error)
            return
