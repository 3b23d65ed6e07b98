"""The last instance serves until it really stops, and another one moves its callers first."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.e2e.holding_app import app, get  # noqa: F401 - a fixture
from tests.e2e.test_supervisor_steps import in_maintenance, supervised
from tests.support.processes import free_port
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft_cli.client.api import ApiClient
from weft_cli.supervisor.instance import Instance, Registration
from weft_cli.supervisor.last_instance import is_last_instance


def add_instance(dev, name, *tags):
    """Registers a healthy instance of `db` that never answers."""
    sidecar = {"Checks": [{"TTL": "1h", "Status": "passing"}]}
    body = {"Name": "db", "ID": name, "Port": 1, "Tags": tags, "Connect": {"SidecarService": sidecar}}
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
        db.output.expect("no other instance is healthy")
        assert not in_maintenance(dev)
        eventually(lambda: get(port)[0] == 200, "it still serves")
        assert not drain.done()
        app.released.set()
        assert (held.result(60)[0], drain.result(60)) == (200, 0)
        assert db.step("admit") == 0


def test_instance_is_last_if_a_target_has_no_other_one_and_no_failover():
    with running_dev() as dev:
        registration = Registration(ApiClient(dev.http, ""), Instance("db", "own"))
        add_instance(dev, "own", "v1")
        eventually(lambda: is_last_instance(registration), "it is the only one")
        add_instance(dev, "other", "v2")
        eventually(lambda: not is_last_instance(registration), "there is a spare")
        resolver = {"Kind": "service-resolver", "Name": "db", "DefaultSubset": "v1"}
        resolver["Subsets"] = {tag: {"Filter": f"{tag} in Service.Tags"} for tag in ("v1", "v2")}
        dev.ok("PUT", "/v1/config", resolver)
        assert is_last_instance(registration)
        registration.enter_maintenance()
        assert is_last_instance(registration)
        dev.ok("PUT", "/v1/config", resolver | {"Failover": {"v1": {"ServiceSubset": "v2"}}})
        assert not is_last_instance(registration)
