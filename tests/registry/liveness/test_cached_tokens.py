"""An agent is cleared of a token only by a heartbeat that is newer than all that speaks against it."""

import pytest

from registry.liveness.cached_tokens import ANY, CachedTokens, may_have_cached

NOW = 100.0
T1 = frozenset(["t1"])


def server(*events, started=0.0):
    tokens = CachedTokens(started)
    for at, what, *names in events:
        if what == "lists":
            tokens.on_heartbeat("vm", frozenset(names), at)
        elif what == "looks up":
            tokens.on_look_up("vm", names[0], at)
        else:
            tokens.on_stop("vm", at)
    return tokens


@pytest.mark.parametrize(
    ("servers", "may_have"),
    [
        ([server((50, "lists", "t2"))], False),
        ([server((50, "lists", "t1"))], True),
        ([server((50, "lists", ANY))], True),
        ([server()], True),
        ([server((50, "lists")), server((60, "looks up", "t1"))], True),
        ([server((50, "lists")), server((49, "looks up", "t1"))], True),
        ([server((50, "lists")), server((40, "looks up", "t1"))], False),
        ([server((50, "lists")), server((60, "looks up", "t2"))], False),
        ([server((50, "lists")), server((70, "lists", "t1"))], True),
        ([server((50, "lists")), server(started=60)], True),
        ([server((50, "lists")), None], True),
        ([server((49, "looks up", "t1"), (49.5, "lists", "t1"), (50, "stops"))], False),
    ],
)
def test_who_may_have_a_token(servers, may_have):
    assert may_have_cached("vm", [it and it.sightings(T1, NOW) for it in servers], None) == may_have


@pytest.mark.parametrize(("looked_up_at", "may_have"), [(40, False), (60, True)])
def test_stop_in_the_log_outlasts_restarts_but_not_a_later_look_up(looked_up_at, may_have):
    servers = [server((looked_up_at, "looks up", "t1")), server(started=90)]
    sightings = [*(it.sightings(T1, NOW) for it in servers), None]
    assert may_have_cached("vm", sightings, stopped_s=50) == may_have


@pytest.mark.parametrize(("events", "may_have"), [([], False), ([(80, "looks up", "t1")], True)])
def test_agent_that_is_away_since_before_a_tokens_creation_never_had_it(events, may_have):
    restarted = server(*events, started=60)
    restarted.on_creation("t1", 70)
    assert restarted.age_s({"t1", "older"}, NOW) == float("inf")
    assert may_have_cached("vm", [restarted.sightings(T1, NOW)], None, restarted.age_s(T1, NOW)) == may_have
