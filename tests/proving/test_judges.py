"""Each judge is content with a sound record, and objects to one that is spoilt."""

from itertools import islice

import pytest

from tests.proving import chain
from tests.proving.judges import findings
from tests.proving.record import Event, Figures, Record, Taken
from tests.proving.scene import EVERY_SCENE, Allowance, Client, load_all

FEED = Client("redis", "feed", keeps=True)
POSTS = Client("gunicorn", "posts")
DOWNLOAD = Client("nginx", "download", pauses=True)
THIEF = Client("intruders", "thief", barred=True)
# Recorded with a sidecar that cut each connection when its first certificate ended, and shortened.
CUT_FEED = """0 start; 0.4 connection; 1.6 call; 44.1 call
45.1 failure ConnectionError: Connection closed by server.
46.1 connection; 48.1 call; 49.1 end"""


def log(text: str) -> list[Event]:
    lines = (line.split(maxsplit=2) for line in text.replace(";", "\n").splitlines())
    return [Event(float(at), *rest) for at, *rest in lines]


def ended(client: Client, text: str, *steps: Taken, **more) -> Record:
    events = log(text)
    return Record(now=events[-1].at, is_over=True, logs={client: events}, steps=list(steps), **more)


def fault(began: float, until: float, *scenes: str, **terms) -> Taken:
    return Taken("fault", began, until, Allowance(scenes, **terms))


MOVE = fault(0, 9, "patroni", kept=True)


def test_dropped_long_lived_connection_is_reported_as_violation() -> None:
    assert findings(ended(FEED, CUT_FEED)) == [
        "clients truth: feed at 45 s: ConnectionError: Connection closed by server. (and 1 more)"
    ]


@pytest.mark.parametrize(
    ("step", "is_excused"),
    [
        (fault(40, 42, "redis", for_s=5, kept=True), True),
        (fault(40, 50, EVERY_SCENE, kept=True), True),
        (fault(40, 50, "redis"), False),
        (fault(40, 50, "nginx", kept=True), False),
        (fault(30, 35, "redis", for_s=5, kept=True), False),
        (fault(47, 50, "redis", kept=True), False),
    ],
)
def test_failure_is_tolerated_only_if_it_matches_an_injected_fault(step: Taken, is_excused: bool) -> None:
    assert (not findings(ended(FEED, CUT_FEED, step))) == is_excused


@pytest.mark.parametrize(
    ("client", "text", "finding"),
    [
        (FEED, "0 start; 1 connection; 2 call; 3 connection; 4 call; 5 end", "it connected again"),
        (POSTS, "0 start; 1 call; 61 call; 62 end", "no answer for 60 s"),
        (POSTS, "0 start; 1 call", "its last call never ended"),
        (POSTS, "0 start; 1 end", "it made no call"),
        (THIEF, "0 start; 1 refusal; 2 call curl; 3 end", "no stays no: thief got in at 2 s"),
        (THIEF, "0 start; 1 miss; 3 end", "no stays no: thief was never refused"),
    ],
)
def test_problem_in_client_log_is_reported_as_violation(client: Client, text: str, finding: str) -> None:
    (found,) = findings(ended(client, text))
    assert finding in found


def test_hung_call_is_reported_before_run_ends() -> None:
    record = Record(now=60, logs={POSTS: log("0 start; 1 call")})
    assert findings(record) == ["clients truth: posts at 1 s: no answer for 59 s"]
    record.steps.append(fault(10, 40, "gunicorn"))
    assert not findings(record)


@pytest.mark.parametrize(("client", "event"), [(POSTS, "wrong got 1"), (THIEF, "call")])
def test_corruption_and_unauthorized_access_are_violations_even_during_faults(
    client: Client, event: str
) -> None:
    assert findings(ended(client, f"0 start; 1 call; 2 {event}; 3 end", fault(0, 9, EVERY_SCENE, kept=True)))


def test_paused_reader_may_report_disconnect_after_fault_has_ended() -> None:
    text = "0 start; 300 pause 300; 301 failure reset; 310 call; 311 end"
    assert not findings(ended(DOWNLOAD, text, fault(50, 60, "nginx", kept=True)))
    assert findings(ended(DOWNLOAD, text, fault(50, 310, "nginx"))), "its connection was open already"


@pytest.mark.parametrize(
    ("figures", "finding"),
    [
        (Figures(started=2, errors=0, active=0), None),
        (Figures(started=3, errors=1, active=0), None),
        (Figures(started=1, errors=0, active=0), "counts 1 requests"),
        (Figures(started=4, errors=0, active=0), "counts 4 requests"),
        (Figures(started=3, errors=2, active=0), "counts 2 errors"),
        (Figures(started=2, errors=0, active=1), "counts 1 open requests"),
    ],
)
def test_call_statistics_must_match_client_logs(figures: Figures, finding: str | None) -> None:
    text = "0 start; 1 connection; 1 call; 2 failure 503; 3 connection; 3 call; 4 end"
    found = findings(ended(POSTS, text, fault(1, 2, "gunicorn"), figures={"gunicorn": figures}))
    assert [finding in it for it in found] == [True] if finding else not found


def test_failed_fault_step_and_missing_recovery_are_reported_as_violations() -> None:
    steps = [Taken("cut", 0, 1, ailments=["s2 does not vote"]), Taken("stop", 2, 3, error="in production")]
    assert findings(Record(steps=steps)) == [
        "it heals: 90 s after cut: s2 does not vote",
        "it heals: stop failed: in production",
    ]


@pytest.mark.parametrize(
    ("samples", "grows"),
    [
        ([20, 50, 80, 110, 140, 170], True),
        ([20, 21, 200, 200, 22, 200], False),
        ([20, 200, 200, 200, 200, 200], False),
        ([20, 200], False),
    ],
)
def test_leak_check_flags_growth_but_not_peaks_or_warm_up(samples: list[int], grows: bool) -> None:
    assert bool(findings(Record(usage={("sidecar", "open files"): samples}))) == grows


@pytest.mark.parametrize(
    ("keys", "restores", "is_lost"),
    [
        ("0.9 1.9 2.9", [], False),  # the last write came after the read
        ("0.9 2.9", [], True),
        ("0.9 2.9", [(1.5, 2.5)], False),
        ("0.9 2.9", [(2.1, 2.5)], True),  # it was acknowledged before the backup
        ("0.9", [(1.5, 2.5)], True),  # the third was sent after the restore
        ("0.9 2.9", [(1.5, 4.5)], True),  # that restore came later
    ],
)
def test_lost_write_is_tolerated_only_after_restore_of_older_backup(
    keys: str, restores: list, is_lost: bool
) -> None:
    step = Taken("step", 0, 3, read_at=3.5, keys=frozenset(keys.split()))
    writes = "0 start; 1 call 0.9; 2 call 1.9; 2.5 miss; 3 call 2.9; 4 call 3.9; 5 end"
    found = findings(ended(Client("ledger", "writer"), writes, step, restores=restores))
    assert [it.split(",")[0] for it in found] == ["writes stay: after step"] * is_lost


@pytest.mark.parametrize(
    ("one", "other", "step", "finding"),
    [
        ("1 holds a; 2 holds a; 3 holds a", "1 waits; 2 waits; 3 waits", None, None),
        ("1 holds a; 2 waits; 3 holds a", "1 waits", None, "db1 lost the lock of patroni at 1 s"),
        ("1 holds a; 2 holds b", "1 waits", None, "db1 lost the lock"),
        ("1 holds a; 2 waits", "1 waits", fault(0, 9, "patroni"), "db1 lost the lock"),
        ("1 holds a; 2 holds a; 8 start", "3 holds b; 4 holds b; 5 holds b", MOVE, None),
        (
            "1 holds a; 2 holds a; 4 holds a; 5 waits",
            "3 holds b; 4 holds b; 5 holds b",
            MOVE,
            None,
        ),  # a slow look
        (
            "1 holds a; 4 holds a; 5 holds a; 6 waits",
            "3 holds b; 5 holds b; 6 holds b",
            MOVE,
            "from 3.0 s to 4.0 s",
        ),
    ],
)
def test_lock_must_have_one_stable_holder(
    one: str, other: str, step: Taken | None, finding: str | None
) -> None:
    witnesses = (Client("patroni", it, keeps=True, machine=it, witness=True) for it in ("db1", "db2"))
    logs = dict(zip(witnesses, (log(one), log(other)), strict=True))
    found = findings(Record(now=9, logs=logs, steps=[step] if step else []))
    assert [finding in it for it in found] == [True] if finding else not found


def test_traceback_in_journal_is_reported_as_violation() -> None:
    line = '{"event":"background task failed","exception":"Traceback (most recent call last):\\n  File'
    (found,) = findings(Record(journals={"s1": "all is well", "s2": line}))
    assert found.startswith("nothing grows: the journal of s2")


def test_step_sequence_is_deterministic_per_seed_and_covers_all_steps() -> None:
    steps = [step for scene in load_all() for step in scene.steps]
    one, same, other = (list(islice(chain.draw(seed, steps), len(steps))) for seed in (1, 1, 2))
    assert one == same != other
    assert len({it.name for it in one}) == len(steps)


def test_scenarios_with_extra_dependencies_are_opt_in() -> None:
    assert all(it.by_name for it in load_all() if it.programs or it.requirements or it.machines)


def test_client_names_are_unique() -> None:
    names = [client.name for scene in load_all() for client in scene.clients]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize(
    ("back_at", "expected"),
    [(12, []), (20, ["never worse: fault cost mesh 20.0 s, and only 3.0 s without Weft"])],
)
def test_outage_much_longer_through_mesh_than_direct_is_violation(back_at, expected):
    def calls(first):
        return "0 start; " + "".join(f"{it} call; " for it in range(first, 31)) + "31 end"

    record = ended(Client("etcd", "mesh", twin="direct"), calls(back_at), fault(0, 30, "etcd"))
    record.logs[Client("etcd", "direct")] = log(calls(3))
    assert findings(record) == expected
