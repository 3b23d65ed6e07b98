"""What holds for every test: hypothesis profiles, and programs that a test needs."""

import gc
import os
import signal
from collections.abc import Generator, Iterator
from ipaddress import ip_address
from unittest.mock import patch

import pytest
import structlog
from hypothesis import HealthCheck, find, settings
from hypothesis.strategies import booleans

from tests.support import doors, peers

# Their assertions, too, say what they compared.
pytest.register_assert_rewrite("tests.support.grpc_matrix", "tests.support.raw_h2")

# `quick` finds the same on every run, so that a red build stays red; `deep` searches.
settings.register_profile(
    "quick",
    max_examples=60,
    derandomize=True,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "deep", max_examples=5000, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "quick"))

# Processes that tests start take a free port for DNS, as they are told to for everything else.
os.environ.setdefault("WEFT_DNS_PORT", "0")

# A shell has its background jobs ignore Ctrl-C, and what they start would ignore it as well.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# A run that is told to end does so as by Ctrl-C: fixtures end the processes that they have started.
signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="write golden transcripts as they are today")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and tests live to the end. A garbage collection that walks them takes half a second."""
    gc.disable()
    try:
        return (yield)
    finally:
        # At its first run, Hypothesis asks who refers to its generator. Frozen objects do not answer.
        find(booleans(), bool)
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    doors.parametrize(metafunc)


@pytest.fixture(autouse=True)
def door(request: pytest.FixtureRequest) -> Iterator[None]:
    """Puts an agent before each registry of a test in its second pass."""
    if not getattr(request, "param", False):
        yield
        return
    with (
        patch("tests.support.registry.THROUGH_AGENT", True),
        patch("registry.cluster.agents.TICK_S", 0.02),
        patch("registry.agent_sync.callers.FRESH_S", 0.0),  # tests end a token, and use it at once
    ):
        yield


CONTAINERS = "tests/e2e/containers/"
HEAVY = ("tests/e2e/peering/", "tests/e2e/test_demo_clusters.py")
LAST = (CONTAINERS, "tests/e2e/data_planes/")


def pytest_itemcollected(item: pytest.Item) -> None:
    if "debian_tree" in item.fixturenames or item.nodeid.startswith(CONTAINERS):
        item.add_marker("debian")
    elif item.nodeid.startswith(HEAVY):
        item.add_marker("heavy")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """The tests of peering judge how long things take, so they end before the containers begin."""
    items[:] = [item for item in items if not doors.is_left_out(item)]
    items.sort(key=lambda item: item.nodeid.startswith(LAST))


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("peer"):
        for program in marker.args:
            peers.require(program)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """CI has peers only for tests with a marker. Another test that needs one would never run."""
    report = yield
    is_marked = item.get_closest_marker("peer") or item.get_closest_marker("long")
    if report.skipped and peers.MISSING in str(report.longrepr) and not is_marked:
        report.outcome, report.longrepr = "failed", "this test needs another program: mark it with `peer`"
    return report


@pytest.hookimpl(trylast=True)  # once fixtures have put back what they changed
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Logs that go where this test's output went would break every test after it."""
    if getattr(structlog.get_config()["logger_factory"], "_file", None) is not None:
        structlog.reset_defaults()
        pytest.fail(f"{item.nodeid} leaves logging configured: run what does so in a process of its own")


@pytest.fixture
def metadata_address(monkeypatch: pytest.MonkeyPatch) -> str:
    """A stand-in on loopback, so that a broken guard does not call the real service of a cloud machine."""
    monkeypatch.setattr("weft.kernel.cloud_metadata._METADATA", {ip_address("127.254.169.254")})
    return "127.254.169.254"
