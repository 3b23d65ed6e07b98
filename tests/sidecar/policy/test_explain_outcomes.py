"""The sum of an explanation says what the caller gets, not only what the intentions decide."""

import pytest

from sidecar.explain.outcomes import list_outcomes

LIVE = {"Takes": True, "Status": "passing"}
DOWN = LIVE | {"Undelivered": 3, "Answered": 0}
FAILING = {"CallerStates": {"failing": 1}}
ALLOWED = {"Service": "orders", "Protocol": "http", "Allowed": True, "Faults": []}
DENIED = ALLOWED | {"Allowed": False, "Refused": "denied", "Reason": "an intention denies it"}


def fault(percent, status=0, *, reset=False):
    abort = {"HTTPStatus": status} if status else None
    return {"Name": "drill", "Percent": percent, "Abort": abort, "Reset": reset, "TimedOutPercent": 0}


def routed(*sides):
    """Each side is (percent, instances, arrival)."""
    by_name = {f"v{number}": side for number, side in enumerate(sides)}
    return {
        "Route": {},
        "Sides": [{"Target": name, "Percent": side[0]} for name, side in by_name.items()],
        "Targets": {name: {"Instances": side[1], "Instead": ""} for name, side in by_name.items()},
        "Arrivals": {name: side[2] for name, side in by_name.items()},
    }


def outcomes(document, *, hides_instances=False):
    rows = list_outcomes(document, hides_instances=hides_instances)
    return [(row["Kind"], row["Status"], row["Percent"]) for row in rows]


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        (routed((60, [LIVE], ALLOWED), (40, [LIVE], ALLOWED)), [("delivered", 0, 100)]),
        (routed((100, [LIVE], DENIED)), [("refused", 403, 100)]),
        (routed((100, [], DENIED)), [("failed", 503, 100)]),
        (
            routed((90, [LIVE], ALLOWED), (10, [{"Takes": False}], ALLOWED)),
            [("failed", 503, 10), ("delivered", 0, 90)],
        ),
        (routed((100, [LIVE | {"Status": "critical"}], ALLOWED)), [("unknown", 0, 100)]),
        (routed((100, [LIVE], ALLOWED | {"Faults": [fault(100, 503)]})), [("failed", 503, 100)]),
        (
            routed((100, [LIVE], ALLOWED | {"Faults": [fault(90), fault(50, 500), fault(50, reset=True)]})),
            [("failed", 500, 50), ("failed", 0, 25), ("delivered", 0, 25)],
        ),
        (routed((100, [LIVE], ALLOWED | {"Egress": {"Trouble": "no instance"}})), [("stopped", 0, 100)]),
        (routed((100, [LIVE], {"Service": "orders@west", "Unknown": "ask there"})), [("unknown", 0, 100)]),
        (routed((100, [DOWN, DOWN], ALLOWED)), [("failed", 503, 100)]),
        (routed((100, [DOWN, LIVE], ALLOWED)), [("delivered", 0, 100)]),
        (routed((100, [DOWN], DENIED)), [("refused", 403, 100)]),
        (routed((100, [DOWN | {"Answered": 9} | FAILING], ALLOWED)), [("failed", 503, 100)]),
        (routed((100, [DOWN | {"Answered": 9}], ALLOWED)), [("unknown", 0, 100)]),
        (routed((100, [LIVE | FAILING, LIVE | {"Rank": "avoided"}], ALLOWED)), [("unknown", 0, 100)]),
        (routed((100, [LIVE], DENIED | {"Protocol": "tcp"})), [("refused", 0, 100)]),
        (routed((100, [], ALLOWED | {"Protocol": "tcp"})), [("failed", 0, 100)]),
        ({"Route": None, "Arrivals": {}}, [("failed", 404, 100)]),
        ({"Ingress": {"Trouble": "it answers 404"}, "Arrivals": {}}, [("stopped", 0, 100)]),
        ({"Export": {"Trouble": "not exported"}, "Arrivals": {"orders": ALLOWED}}, [("stopped", 0, 100)]),
        ({"Export": {"Trouble": ""}, "Arrivals": {"orders": ALLOWED}}, [("delivered", 0, 100)]),
    ],
)
def test_outcomes_and_their_shares(document, expected):
    assert outcomes(document) == expected


def test_instances_of_the_failover_count():
    document = routed((100, [], ALLOWED))
    document["Targets"]["v0"]["Instead"] = "spare"
    document["Targets"]["spare"] = {"Instances": [LIVE]}
    assert outcomes(document) == [("delivered", 0, 100)]


def test_failover_takes_the_requests_of_an_application_that_is_down():
    document = routed((100, [DOWN], ALLOWED))
    document["Targets"]["v0"]["Failover"] = ["spare"]
    document["Targets"]["spare"] = {"Instances": [LIVE]}
    assert outcomes(document) == [("delivered", 0, 100)]


def test_hidden_instances_are_no_failure():
    assert outcomes(routed((100, [], ALLOWED)), hides_instances=True) == [("unknown", 0, 100)]
