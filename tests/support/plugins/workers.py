"""A pytest plugin that collects once, and then forks `--workers` processes. Each takes one file at a time.

The workers of pytest-xdist each import and collect all tests, which is a large part of a run of short ones.
"""

import io
import multiprocessing
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, pairwise
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from pathlib import Path
from tempfile import TemporaryFile

import pytest

from tests.support.plugins import own_network

_context = multiprocessing.get_context("fork")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--workers", type=int, default=0, metavar="N", help="run files in N forked processes")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("workers") and (config.getoption("numprocesses", None) or config.getoption("usepdb")):
        raise pytest.UsageError("-n and --pdb need --workers=0")


def pytest_runtestloop(session: pytest.Session) -> bool | None:
    config = session.config
    if not config.getoption("workers") or config.getoption("collectonly") or session.testsfailed:
        return None
    config.pluginmanager.getplugin("terminalreporter").showfspath = False  # the workers' files alternate
    queue = Queue(session.items)
    workers: dict[Connection, BaseProcess] = {}
    try:
        for _ in range(config.getoption("workers")):
            reader, writer = _context.Pipe(duplex=False)
            folder = config._tmp_path_factory.mktemp("worker")
            worker = _context.Process(target=_work, args=(session, queue, folder, writer, [*workers, reader]))
            with writer:
                worker.start()
            workers[reader] = worker
        _report(session, workers)
    finally:
        for reader, worker in workers.items():
            worker.terminate()
            reader.close()
        for worker in workers.values():
            worker.join()
    return True


class Queue:
    """The tests, by file. Only one of the processes that iterate over them gets each file."""

    def __init__(self, items: list[pytest.Item]) -> None:
        files: dict[Path, list[pytest.Item]] = {}
        for item in items:
            files.setdefault(item.path, []).append(item)
        self._files = list(files.values())
        self._taken = _context.Value("i", 0)

    def __iter__(self) -> Iterator[pytest.Item]:
        while True:
            with self._taken.get_lock():
                number = self._taken.value
                self._taken.value += 1
            if number >= len(self._files):
                return
            yield from self._files[number]


def _report(session: pytest.Session, workers: dict[Connection, BaseProcess]) -> None:
    """Shows what the workers send, until all have ended. Fails unless each test has run to its end."""
    config, hook = session.config, session.config.hook
    unfinished = len(session.items)
    last_test = dict.fromkeys(workers, "no test")
    deaths = []
    while last_test:
        for reader in wait(last_test):
            try:
                nodeid, location, reports = reader.recv()
            except EOFError:
                workers[reader].join()
                if code := workers[reader].exitcode:
                    deaths.append(f"a worker ended with {code} in {last_test[reader]}")
                del last_test[reader]
                continue
            last_test[reader] = nodeid
            if not reports:
                continue
            hook.pytest_runtest_logstart(nodeid=nodeid, location=location)
            for it in reports:
                report = hook.pytest_report_from_serializable(config=config, data=it)
                hook.pytest_runtest_logreport(report=report)
            hook.pytest_runtest_logfinish(nodeid=nodeid, location=location)
            unfinished -= 1
            if session.shouldfail:
                raise session.Failed(session.shouldfail)
    if deaths or unfinished:
        session.shouldfail = "; ".join([*deaths, f"{unfinished} tests have no result"])
        raise session.Failed(session.shouldfail)


class Forwarder(pytest.TerminalReporter):
    """A worker's terminal. It tells the parent of each test twice: at its start, and with its reports."""

    def __init__(self, config: pytest.Config, parent: Connection) -> None:
        super().__init__(config, io.StringIO())
        self._parent = parent
        self._reports: list[object] = []

    def pytest_runtest_logstart(self, nodeid: str, location: tuple) -> None:
        self._reports.clear()
        self._parent.send((nodeid, location, self._reports))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        data = self.config.hook.pytest_report_to_serializable(config=self.config, report=report)
        self._reports.append(data)

    def pytest_runtest_logfinish(self, nodeid: str, location: tuple) -> None:
        self._parent.send((nodeid, location, self._reports))


def _work(
    session: pytest.Session, queue: Queue, folder: Path, parent: Connection, readers: list[Connection]
) -> None:
    config = session.config
    for it in readers:  # a worker then ends when its parent does
        it.close()
    own_network.enter()
    config._tmp_path_factory._basetemp = folder
    _capture_in_own_files(config)
    config.pluginmanager.unregister(name="terminalreporter")
    config.pluginmanager.register(Forwarder(config, parent), "terminalreporter")
    try:
        with suppress(KeyboardInterrupt, BrokenPipeError):
            for item, following in pairwise(chain(queue, [None])):
                config.hook.pytest_runtest_protocol(item=item, nextitem=following)
    finally:
        signal.signal(signal.SIGTERM, lambda *_: None)  # after Ctrl-C, the parent sends this too
        session._setupstate.teardown_exact(None)


def _capture_in_own_files(config: pytest.Config) -> None:
    """The inherited files would mix the output of all workers."""
    if config.getoption("capture") != "fd":
        return
    capture = config.pluginmanager.getplugin("capturemanager")
    capture.resume_global_capture()
    for stream in (sys.stdout, sys.stderr):
        with TemporaryFile() as own:
            os.dup2(own.fileno(), stream.fileno(), inheritable=False)
    capture.suspend_global_capture()
