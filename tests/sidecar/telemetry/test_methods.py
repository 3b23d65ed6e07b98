"""Calls by caller and gRPC method, from a sidecar's counters to what a server reads."""

import json

import pytest

from registry.measurements.errors import InvalidMeasurement
from registry.measurements.method_callers import PAIRS_PER_S, MethodCallers
from registry.measurements.wire import METHOD_CALLERS_MAX, parse_sidecar_parts
from sidecar.control_plane.measurements import METHOD_NAMES_MAX, LoadMeter
from sidecar.telemetry.prometheus import Exposition
from sidecar.telemetry.stats import METHODS_MAX, OUTCOME, UNPROVEN_METHODS_MAX, Telemetry, method_path
from sidecar.workers.stats_deltas import DeltaMerger, DeltaSource
from weft.pb.mesh.v1.observe_pb2 import Measurement

OK, NOT_FOUND, DENIED, UNIMPLEMENTED = 0, 5, 7, 12


def call(telemetry, caller, name, status=OK):
    methods, path = telemetry.recent.methods, method_path(name)
    if status in (OK, NOT_FOUND):
        methods.confirm_method(caller, path)
    series = methods.series_for(caller, path)
    series.ended[OUTCOME[200] + status] += 1
    series.fine[0] += 1
    if status == DENIED:
        series.reasons["denied"] = series.reasons.get("denied", 0) + 1


def report(*calls):
    meter = LoadMeter(telemetry := Telemetry())
    for it in calls:
        call(telemetry, *it)
    return meter.collect()


def read(message, callers=None):
    pairs = (callers or MethodCallers()).read_new("shop", message.methods)
    return {(edge.source, edge.route): (it.ended, it.failed, it.refused) for edge, it in pairs}


def test_report_has_each_callers_outcomes_and_their_sum():
    message = report(("web", "a.B/C"), ("job", "a.B/C", UNIMPLEMENTED), ("job", "a.B/C", DENIED))
    assert read(message) == {("web", "a.B/C"): (1, 0, 0), ("job", "a.B/C"): (2, 1, 1)}
    ((part, total),) = parse_sidecar_parts(message, "shop")
    assert (part.name, total.ended, total.failed, total.refused, total.fine) == ("a.B/C", 3, 1, 1, 3)


@pytest.mark.parametrize("inventors", [1, 10])
def test_invented_names_hide_no_method_of_another_caller(inventors):
    invented = [(f"fuzzer{at}", f"a.B/M{at}x{it}") for at in range(inventors) for it in range(200)]
    message = report(*invented, ("web", "a.B/Pay"), ("web", "a.B/Gone", UNIMPLEMENTED))
    assert read(message).keys() >= {("web", "a.B/Pay"), ("web", "a.B/Gone"), ("fuzzer0", "other")}
    named = [it for it in message.methods if it.method != "other"]
    assert len(named) == min(METHOD_NAMES_MAX, inventors * (METHODS_MAX + UNPROVEN_METHODS_MAX) + 2)
    assert sum(it.ended for _, it in parse_sidecar_parts(message, "shop")) == len(invented) + 2


def test_workers_pass_on_callers_and_served_methods():
    meter = LoadMeter(supervisor := Telemetry())
    pairs = [(caller, f"a.B/M{it}") for caller in ("web", "job") for it in range(50)]
    for worker in Telemetry(), Telemetry():
        for pair in pairs:
            call(worker, *pair, NOT_FOUND)
        DeltaMerger(supervisor).add(json.loads(json.dumps(DeltaSource(worker).collect())))
    assert read(meter.collect()) == dict.fromkeys(pairs, (2, 0, 0))


def test_server_skips_a_pair_for_a_while_after_its_first_admitted_call():
    callers, both = MethodCallers(), report(("web", "a.B/C"), ("job", "a.B/C"))
    assert len(read(report(("web", "a.B/C"), ("job", "a.B/C", DENIED)), callers)) == 2
    assert list(read(both, callers)) == [("job", "a.B/C")]
    callers.expire(1 / PAIRS_PER_S)
    assert not read(both, callers)
    callers.expire(2 / PAIRS_PER_S)
    assert len(read(both, callers)) == 2


def test_method_without_callers_counts_for_no_caller():
    message = report(("web", "a.B/C"), ("job", "a.B/C"))
    for field in "callers", "by_caller":
        message.methods[0].ClearField(field)
    assert read(message) == {("", "a.B/C"): (2, 0, 0)}


MALFORMED = {
    "do not match": ("a\nb", [b""]),
    "malformed": ("a", [b"\xff"]),
    "not printable": ("\x00", [b""]),
    "more than": ("a\n" * METHOD_CALLERS_MAX, [b""] * (METHOD_CALLERS_MAX + 1)),
}


@pytest.mark.parametrize("problem", MALFORMED)
def test_malformed_callers_are_refused(problem):
    callers, counts = MALFORMED[problem]
    with pytest.raises(InvalidMeasurement, match=problem):
        list(MethodCallers().read_new("shop", [Measurement(callers=callers, by_caller=counts)]))


def scraped(telemetry):
    family = next(it for it in Exposition(telemetry).collect() if it.name == "weft_method_requests_total")
    return {labels[:2]: count for labels, count in family.rows if count}


def test_prometheus_counts_each_call_once_while_the_setting_is_on():
    meter = LoadMeter(telemetry := Telemetry())
    call(telemetry, "web", "a.B/C")
    assert not scraped(telemetry)
    meter.collect()
    for number in range(1, 5):
        telemetry.recent.methods.keep_totals(True)
        call(telemetry, "web", "a.B/C")
        if number == 3:
            assert read(meter.collect()) == {("web", "a.B/C"): (3, 0, 0)}
        assert scraped(telemetry) == {("web", "a.B/C"): number}
    telemetry.recent.methods.keep_totals(False)
    assert not scraped(telemetry)


def test_invented_names_do_not_pile_up_in_prometheus():
    meter = LoadMeter(telemetry := Telemetry())
    telemetry.recent.methods.keep_totals(True)
    for it in range(UNPROVEN_METHODS_MAX + 5):
        call(telemetry, "web", f"a.B/M{it}", UNIMPLEMENTED)
        meter.collect()
    call(telemetry, "web", "a.B/Real")
    assert scraped(telemetry).items() >= {("web", "other"): 5, ("web", "a.B/Real"): 1}.items()
