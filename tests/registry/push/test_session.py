"""The delta protocol, without a network."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.push.session import ProtocolViolation, Session
from weft.pb.mesh.v1.mesh_pb2 import Ack, Resource


def resources(**versions: str) -> dict[str, Resource]:
    return {name: Resource(name=name, version=version) for name, version in versions.items()}


def test_first_delta_is_diff_against_cached_snapshot() -> None:
    delta = Session({"a": "1", "b": "1", "gone": "1"}).next_delta(resources(a="1", b="2", c="1"), 7)
    assert delta is not None
    assert ([r.name for r in delta.upserts], list(delta.removed), delta.index) == (["b", "c"], ["gone"], 7)


def test_first_delta_is_sent_even_when_empty() -> None:
    delta = Session({"a": "1"}).next_delta(resources(a="1"), 7)
    assert delta is not None
    assert (len(delta.upserts), len(delta.removed)) == (0, 0)


def test_at_most_one_delta_is_unacked_and_changes_coalesce() -> None:
    session = Session({})
    first = session.next_delta(resources(a="1"), 1)
    assert first is not None
    assert session.next_delta(resources(a="2"), 2) is None
    assert session.next_delta(resources(a="3", b="1"), 3) is None
    session.on_ack(Ack(nonce=first.nonce))
    second = session.next_delta(resources(a="3", b="1"), 3)
    assert second is not None
    assert {r.name: r.version for r in second.upserts} == {"a": "3", "b": "1"}
    session.on_ack(Ack(nonce=second.nonce))
    assert session.next_delta(resources(a="3", b="1"), 4) is None


def test_nacked_delta_is_not_resent_until_config_changes() -> None:
    session = Session({})
    first = session.next_delta(resources(a="1"), 1)
    assert first is not None
    assert session.on_ack(Ack(nonce=first.nonce, error="no")) == "no"
    assert session.next_delta(resources(a="1"), 2) is None
    second = session.next_delta(resources(a="2"), 3)
    assert second is not None
    assert [r.version for r in second.upserts] == ["2"]


@pytest.mark.parametrize("nonce", [0, 2])
def test_ack_with_wrong_nonce_is_protocol_violation(nonce: int) -> None:
    session = Session({})
    session.next_delta(resources(a="1"), 1)
    with pytest.raises(ProtocolViolation):
        session.on_ack(Ack(nonce=nonce))


def test_ack_before_any_delta_is_protocol_violation() -> None:
    with pytest.raises(ProtocolViolation):
        Session({}).on_ack(Ack(nonce=0))


versions = st.dictionaries(st.sampled_from("abcd"), st.sampled_from("12"))


@given(versions, st.lists(st.tuples(versions, st.booleans(), st.booleans()), max_size=12), versions)
def test_sidecar_converges_under_random_acks_and_nacks(
    held: dict[str, str], steps: list[tuple[dict[str, str], bool, bool]], last: dict[str, str]
) -> None:
    """Changes, acknowledgements and refusals in any order; the sidecar applies what it does not refuse."""
    session, proxy, nonce = Session(held), dict(held), 0
    pending: dict[str, str] | None = None
    for wanted, acknowledges, refuses in [*steps, (last, True, False), (last, True, False)]:
        delta = session.next_delta(resources(**wanted), 1)
        if delta is not None:
            assert pending is None
            assert delta.nonce > nonce
            pending = {k: v for k, v in proxy.items() if k not in delta.removed}
            pending |= {r.name: r.version for r in delta.upserts}
            assert pending == wanted
            nonce = delta.nonce
        if acknowledges and pending is not None:
            session.on_ack(Ack(nonce=nonce, error="no" if refuses else ""))
            proxy = proxy if refuses else pending
            pending = None
    refused_last = bool(steps) and steps[-1][0] == last and proxy != last
    assert proxy == last or refused_last or any(refuses for _, _, refuses in steps)


@pytest.mark.invariant("isolation")
def test_sidecar_that_nacks_delta_still_gets_security_resources() -> None:
    def held(route: str, guards: str) -> dict[str, Resource]:
        return resources(**{"upstream/a": route, "intentions": guards, "revocations": guards})

    def sent(wanted: dict[str, Resource], error: str = "") -> tuple[list[str], str] | None:
        delta = session.next_delta(wanted, 1)
        return delta and (
            [it.name for it in delta.upserts],
            session.on_ack(Ack(nonce=delta.nonce, error=error)),
        )

    session = Session({name: it.version for name, it in held("1", "1").items()})
    assert sent(held("bad", "2"), "no") == (["upstream/a", "intentions", "revocations"], "no")
    assert sent(held("bad", "2")) == (["intentions", "revocations"], "no")
    assert sent(held("bad", "2")) is None
    assert sent(held("bad", "bad"), "no")
    assert sent(held("bad", "bad"), "no") == (["intentions", "revocations"], "no")
    assert sent(held("bad", "bad")) == (["revocations"], "no")
    assert sent(held("bad", "bad")) is None
    assert sent(held("3", "3")) == (["upstream/a", "intentions", "revocations"], "")
