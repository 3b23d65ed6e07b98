"""A stopping instance moves the callers that have another one, and serves the rest until it really stops."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.e2e.holding_app import app, get, holding_app  # noqa: F401 - a fixture
from tests.e2e.test_supervisor_steps import in_maintenance, supervised
from tests.support.processes import free_port
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft_instance.supervisor.core import Spare
from weft_instance.supervisor.instance import Instance, Registration
from weft_instance.supervisor.other_instances import find_spare


def add_instance(dev, name, *tags, port=1):
    """Registers a healthy instance of `db` that never answers."""
    sidecar = {"Checks": [{"TTL": "1h", "Status": "passing"}]}
    body = {"Name": "db", "ID": name, "Port": port, "Tags": tags, "Connect": {"SidecarService": sidecar}}
    dev.register(body | {"Check": {"TTL": "1h", "Status": "passing"}})


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.long)])
@pytest.mark.parametrize("loses_spare", [False, pytest.param(True, marks=pytest.mark.long)])
def test_last_instance_serves_while_it_waits_for_an_open_request(app, tmp_path, workers, loses_spare):  # noqa: F811
    port = free_port()
    flags = (f"--port={app.server_port}", "--drain-timeout=10m", f"--workers={workers}")
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        dev = stack.enter_context(running_dev())
        db = stack.enter_context(supervised(dev, tmp_path, "db", *flags))
        stack.enter_context(supervised(dev, tmp_path, "web", f"--upstream=db={port}"))
        stack.callback(app.released.set)
        eventually(lambda: get(port)[0] == 200, "calls work")
        held = threads.submit(get, port, "/slow")
        assert app.arrived.wait(60)
        if loses_spare:
            add_instance(dev, "spare")
        drain = threads.submit(db.step, "drain", "db.service")
        if loses_spare:
            eventually(lambda: len(in_maintenance(dev)) == 2, "the callers move")
            dev.ok("PUT", "/v1/agent/service/deregister/spare")
        db.output.expect("serving the callers without another instance")
        assert not in_maintenance(dev)
        eventually(lambda: get(port)[0] == 200, "it still serves")
        assert not drain.done()
        app.released.set()
        assert (held.result(60)[0], drain.result(60)) == (200, 0)
        assert db.step("admit") == 0


def test_only_instance_of_a_subset_moves_the_other_callers_and_serves_its_own(app, tmp_path):  # noqa: F811
    port = free_port()
    to_testers = {"Match": {"HTTP": {"PathPrefix": "/slow"}}, "Destination": {"ServiceSubset": "testers"}}
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        dev = stack.enter_context(running_dev())
        for kind, fields in (
            ("defaults", {"Protocol": "http"}),
            ("resolver", {"Subsets": {"testers": {"Filter": "testers in Service.Tags"}}}),
            ("router", {"Routes": [to_testers]}),
        ):
            dev.ok("PUT", "/v1/config", {"Kind": f"service-{kind}", "Name": "db", **fields})
        other = stack.enter_context(holding_app())
        flags = (f"--port={app.server_port}", "--tag=testers", "--drain-timeout=10m")
        db = stack.enter_context(supervised(dev, tmp_path, "db", *flags))
        stack.enter_context(supervised(dev, tmp_path, "db-2", "--service=db", f"--port={other.server_port}"))
        stack.enter_context(supervised(dev, tmp_path, "web", f"--upstream=db={port}"))
        stack.callback(app.released.set)

        def reached():
            for server in app, other:
                server.paths.clear()
            assert all(get(port)[0] == 200 for _ in range(30))
            return [server for server in (app, other) if server.paths]

        eventually(lambda: get(port)[0] == 200 and reached() == [app, other], "both get calls")
        held = threads.submit(get, port, "/slow")
        assert app.arrived.wait(60)
        drain = threads.submit(db.step, "drain", "db.service")
        eventually(lambda: reached() == [other], "the callers with another instance move")
        assert get(port, "/slow/not-held")[0] == 200
        assert not drain.done() and not in_maintenance(dev)
        app.released.set()
        assert (held.result(60)[0], drain.result(60)) == (200, 0)
        assert "db" in in_maintenance(dev)
        assert db.step("admit") == 0 and not in_maintenance(dev)


def test_callers_have_another_instance_only_in_their_subset_or_by_a_failover_with_one():
    with running_dev() as dev:
        registration = Registration(ApiClient(dev.http, ""), Instance("db", "own"))
        add_instance(dev, "own", "v1")
        eventually(lambda: find_spare(registration) is Spare.NONE, "it is the only one")
        add_instance(dev, "job", "v1", "v3", port=0)
        assert find_spare(registration) is Spare.NONE
        add_instance(dev, "other", "v2")
        eventually(lambda: find_spare(registration) is Spare.ALL, "there is a spare")
        resolver = {"Kind": "service-resolver", "Name": "db", "DefaultSubset": "v1"}
        resolver["Subsets"] = {tag: {"Filter": f"{tag} in Service.Tags"} for tag in ("v1", "v2", "v3")}
        dev.ok("PUT", "/v1/config", resolver)
        assert find_spare(registration) is Spare.SOME
        registration.enter_maintenance()
        assert find_spare(registration) is Spare.SOME
        for subset, spare in ("v2", Spare.ALL), ("v3", Spare.SOME):
            dev.ok("PUT", "/v1/config", resolver | {"Failover": {"v1": {"ServiceSubset": subset}}})
            assert find_spare(registration) is spare
