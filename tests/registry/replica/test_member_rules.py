"""Which change of the membership comes next. tests/simulation/servers runs these rules on whole servers."""

from dataclasses import replace

import pytest

from registry.catalog.tables.autopilot import AutopilotConfig
from registry.raft.config import DROPPED_MAX, Change, ChangeKind, Config, Member
from registry.raft.errors import Busy, ChangeRefused, NameTaken
from registry.replica.member_rules import DEAD_AFTER_S, Cluster, Join, Remove, Server, Stop, next_change


def live(name, **fields):
    server = Server(name, f"{name}:1", True, False, name, f"{name}:1", is_storing=True)
    return replace(server, **fields)


def silent(name, for_s=2.0, **fields):
    return live(name, silent_s=for_s, connected_at="", **fields)


def dead(name, **fields):
    return silent(name, DEAD_AFTER_S, **fields)


def learner(name, stable_s=10.0, **fields):
    return replace(live(name, voter=False, stable_s=stable_s), **fields)


def decide(*servers, request=None, dropped=(), **settings):
    """Single letters are live voters. Returns the change as text, such as "drop c"."""
    rows = [row for it in servers for row in (map(live, it) if isinstance(it, str) else [it])]
    change = next_change(Cluster(rows, frozenset(dropped), AutopilotConfig(**settings)), request)
    return f"{change.kind.name.lower()} {change.id}" if change else ""


@pytest.mark.parametrize(
    ("servers", "change"),
    [
        (("abc",), ""),
        (("ab", dead("c")), ""),  # three do not become two by themselves
        (("abc", silent("d")), "demote d"),
        (("abc", silent("d", 1.0)), ""),
        (("abcd", silent("e", DEAD_AFTER_S - 1)), ""),
        (("abcd", dead("e")), "drop e"),
        (("abcd", dead("e", has_proxies=True)), ""),  # their calls would end with the node
        (("abc", dead("d"), silent("e", DEAD_AFTER_S + 1)), "drop e"),
        (("ab", dead("c"), dead("d"), dead("e")), ""),  # no majority
        (("abc", dead("n", voter=False)), "drop n"),
        (("abc", learner("n")), "promote n"),
        (("abc", learner("n", 9.0)), ""),
        (("abc", learner("n", None)), ""),  # it is behind
        (("abc", replace(learner("n"), name="")), ""),  # it has not registered
        (("ab", learner("n", 0.0)), "promote n"),  # the cluster is short of voters
        (("ab", silent("c"), learner("n", 0.0)), "demote c"),
        (("ab", silent("c", 0.1), learner("n")), ""),  # c is about to answer, or to count as silent
        (("ab", live("c", is_storing=False), learner("n")), "promote n"),
        (("ab", dead("c"), replace(learner("n"), name="")), "drop c"),  # n may wait for c's name
    ],
)
def test_change_that_is_due(servers, change):
    assert decide(*servers) == change


@pytest.mark.parametrize(
    ("servers", "settings", "change"),
    [
        (("ab", dead("c")), {"min_quorum": 0}, "drop c"),
        (("abc", dead("d")), {"min_quorum": 4}, ""),
        (("abc", dead("d")), {"cleanup_dead_servers": False}, ""),
        (("ab", dead("c"), learner("n")), {"cleanup_dead_servers": False}, "promote n"),
        (("a", learner("n", 59.0)), {"server_stabilization_ms": 60_000}, ""),
        (("a", learner("n", 60.0)), {"server_stabilization_ms": 60_000}, "promote n"),
    ],
)
def test_settings_are_obeyed(servers, settings, change):
    assert decide(*servers, **settings) == change


@pytest.mark.parametrize(
    ("servers", "change"),
    [
        (("ab",), ""),
        (("abc",), ""),
        (("abcd",), "demote a"),
        (("abc", silent("d", 0.1)), ""),  # only two would be live
        (("abcde",), ""),
        (("abcd", silent("e"), silent("f")), "demote a"),
    ],
)
def test_stopping_server_gives_up_only_a_spare_vote(servers, change):
    assert decide(*servers, request=Stop("a")) == change


def test_removal_needs_a_live_majority_of_the_remaining_voters():
    with pytest.raises(ChangeRefused, match=r"without b, only 1 of 2 voters .* first start or remove c"):
        decide("ab", silent("c", 0.1), request=Remove("b"))
    with pytest.raises(Busy, match="wait for the log or the disk of c"):
        decide("ab", live("c", is_storing=False), request=Remove("b"))
    with pytest.raises(ChangeRefused, match="a is the last voter"):
        decide("a", learner("n"), request=Remove("a"))
    assert decide("ab", silent("c"), request=Remove("c")) == "remove c"


def test_only_a_dropped_server_may_return():
    back = Join("x", "x:1", "x", is_returning=True)
    assert decide("abc", request=back, dropped="x") == "add x"
    with pytest.raises(ChangeRefused, match="was removed"):
        decide("abc", request=back)
    with pytest.raises(NameTaken):
        decide("ab", dead("c"), request=replace(back, name="c"), dropped="x")
    assert decide("abc", request=Remove("x"), dropped="x") == "remove x"
    assert decide("abc", request=Remove("x")) == ""


def test_new_server_takes_the_place_of_a_dead_one_of_its_name_or_address():
    assert decide("ab", silent("c", 5.0), request=Join("n", "n:1", "c")) == "drop c"
    assert decide("ab", silent("c", 0.1), request=Join("n", "c:1", "c")) == "drop c"
    assert decide("ab", silent("c", 0.1), request=Join("n", "c:1")) == "drop c"
    assert decide("ab", live("c", connected_at="moved:1"), request=Join("n", "c:1", "n")) == "add n"
    with pytest.raises(Busy, match="only just fallen silent"):
        decide("ab", silent("c", 4.0), request=Join("n", "n:1", "c"))
    with pytest.raises(NameTaken):
        decide("abc", request=Join("n", "n:1", "c"))


def test_only_the_connected_process_changes_a_members_address():
    assert decide("ab", live("c", connected_at="new:1"), request=Join("c", "new:1")) == "add c"
    assert decide("abc", request=Join("c", "c:1")) == ""
    with pytest.raises(Busy, match="already runs at c:1"):
        decide("abc", request=Join("c", "clone:1"))


def test_configuration_remembers_the_last_dropped_servers():
    config = Config.from_ids("a")
    assert config.encode() == b'[["a","",true]]', "released servers read only this form"
    for number in range(DROPPED_MAX + 1):
        for kind in ChangeKind.ADD, ChangeKind.DROP:
            config = config.apply_change(Change(kind, str(number), "host:1"))
    assert len(config.dropped) == DROPPED_MAX and config.dropped[0] == Member("1", "host:1", False)
    assert Config.decode(config.encode()) == config
    for kind, name in (ChangeKind.ADD, "1"), (ChangeKind.REMOVE, "2"):
        config = config.apply_change(Change(kind, name))
    assert (config.dropped[0].id, config.learners) == ("3", {"1"})
