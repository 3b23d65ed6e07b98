"""What `weft doctor` says of orders by ACME."""

from datetime import timedelta

import pytest

from tests.weft_doctor.findings import HERE, NOW
from weft_doctor import certificates


def entry(name, **status):
    idle = {"Conditions": [{"Message": ""}], "Ordering": False, "Error": "", "NextOrder": "noon"}
    return {"Name": name, "Status": idle | status}


def test_queued_acme_certificate_reports_which_order_it_is_waiting_for():
    queued, running = certificates.check_acme_orders([entry("a"), entry("b", Ordering=True)], NOW, HERE)
    assert queued.text == "acme-certificate a waits for the order of b"
    assert running.text == "acme-certificate b is being ordered"


@pytest.mark.parametrize("status", [{}, {"Error": "down"}, {"Error": "down", "FailingHosts": ["b"]}])
@pytest.mark.parametrize(("days", "words"), [(-1, "expired at"), (1, "until")])
def test_only_valid_certificate_is_reported_as_serving(status, days, words):
    ends = (NOW + timedelta(days=days)).isoformat()
    (found,) = certificates.check_acme_orders([entry("a", NotAfter=ends, **status)], NOW, HERE)
    assert f"{words} {ends}" in found.text
    assert (found.level == "problem") == (days < 0 or bool(status))
