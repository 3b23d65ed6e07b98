"""What holds for every test: its tier, its clock, and the programs that it needs."""

import fcntl
import importlib.metadata
import os
import signal
import sys
from collections.abc import Generator, Iterator
from contextlib import suppress
from functools import cache
from ipaddress import ip_address
from unittest.mock import patch

import pytest
import structlog
from hypothesis import HealthCheck, settings
from pytest_asyncio import is_async_test

from tests.support import virtual_time
from tests.support.plugins import (
    api_contract,
    external_programs,
    leaks,
    own_network,
    tiers,
    via_agent,
    workers,
)

# Their assertions, too, say what they compared.
pytest.register_assert_rewrite("tests.support.protocols.grpc_matrix", "tests.support.protocols.raw_h2")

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


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(tiers)
    pluginmanager.register(workers)
    parser.addoption("--rewrite", action="store_true", help="write golden transcripts as they are today")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(leaks)
    config.pluginmanager.register(api_contract)
    # A sidecar in this process would unmap the worker's libraries, and freeze the leaks of its test.
    patch("sidecar.app.memory").start()
    _remember_installed_packages()
    # As root, `weft run` loads firewall rules. So even a run without workers leaves the machine's network.
    if "PYTEST_XDIST_WORKER" in os.environ or not config.getoption("numprocesses", None):
        own_network.enter()


def _remember_installed_packages() -> None:
    """`weft doctor` asks each time, and the answer looks at every installed file. No test installs here."""
    find = importlib.metadata.packages_distributions
    on_path = cache(lambda _path: find())
    patch("importlib.metadata.packages_distributions", lambda: on_path(tuple(sys.path))).start()


def pytest_asyncio_loop_factories() -> dict[str, type]:
    return {"asyncio": virtual_time.Loop}


@pytest.fixture
def virtual_clock(_clock: virtual_time.VirtualClock | None) -> virtual_time.VirtualClock:
    assert _clock, "this test runs on real time, so it must not assert a duration"
    return _clock


@pytest.fixture(autouse=True)
def _clock(request: pytest.FixtureRequest) -> Iterator[virtual_time.VirtualClock | None]:
    test = request.node
    is_real = test.get_closest_marker("real_time") or test.get_closest_marker("peer")
    if is_real or test.nodeid.startswith(tiers.SYSTEM_FOLDERS) or not is_async_test(test):
        yield None
        return
    with virtual_time.installed() as clock:
        yield clock


@pytest.fixture
def command_output(capsys: pytest.CaptureFixture[str]) -> Iterator[pytest.CaptureFixture[str]]:
    """`capsys` without the log of a registry in this process, which may write a line at any time."""
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.__stderr__))
    yield capsys
    structlog.reset_defaults()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    via_agent.parametrize(metafunc)


@pytest.fixture(autouse=True)
def door(request: pytest.FixtureRequest) -> Iterator[None]:
    """Puts an agent before each registry of a test in its second pass."""
    if not getattr(request, "param", False):
        yield
        return
    with (
        patch("tests.support.control_plane.registry.THROUGH_AGENT", True),
        patch("registry.cluster.agents.TICK_S", 0.02),
        patch("registry.agent.sync.callers.FRESH_S", 0.0),  # tests end a token, and use it at once
    ):
        yield


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Workers of `-n` import a file in turn. So only the first compiles it, which is most of the cost."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        with suppress(OSError):  # NFS locks only a file that is open for writing
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if not via_agent.is_left_out(item)]


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("peer"):
        for program in marker.args:
            external_programs.require(program)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """CI runs the quick tier without peers. A test there that needs one would never run."""
    report = yield
    if (
        report.skipped
        and external_programs.MISSING in str(report.longrepr)
        and tiers.tier_of(item) == "quick"
    ):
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
