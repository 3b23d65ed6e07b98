"""Installs Weft on the simulated machines. This is all that the simulator changes in the product."""

import functools
import gc
import importlib
import logging
import pkgutil
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import structlog

from .kernel import KERNEL, Process, wait_until
from .processes import PROGRAMS

ROOTS = ("weft", "ca", "registry", "sidecar", "weft_instance", "weft_cli", "weft_doctor", "weft_migrate")
NOT_LOADED = (
    *("weft.pb.", "sidecar.compiled.", "weft_migrate.", "registry.compat"),
    "sidecar.telemetry.otlp_grpc",  # its library starts threads when it is imported
)
_LIBRARIES = ("asyncio", "aiohttp", "concurrent", "tests.simulation.grpc_stand_in")

collect_garbage = gc.collect
freeze_garbage = gc.freeze
_all_objects = gc.get_objects
log_readers: list[Callable[[Process, str, dict[str, Any]], None]] = []  # each gets the level and the event


def install() -> None:
    _leave_out_the_real_machine()
    for root in ROOTS:
        _load_package(root)
    _separate_global_variables()
    _order_sets()
    _capture_logs()
    PROGRAMS["weft"] = importlib.import_module("weft_cli.entry").run


def _load_package(name: str) -> None:
    for module in pkgutil.iter_modules(importlib.import_module(name).__path__, f"{name}."):
        if (
            not module.name.startswith(NOT_LOADED)
            and "__main__" not in module.name
            and "migrate" not in module.name
        ):
            (_load_package if module.ispkg else importlib.import_module)(module.name)


def _leave_out_the_real_machine() -> None:
    """Replaces what execs, tunes memory, reads /proc or writes through io_uring, before others import it."""
    gc.disable()  # finalisers then run at the same points in each run
    gc.collect = gc.freeze = gc.set_threshold = lambda *_arguments: 0
    gc.get_objects = lambda *_arguments: []
    sys.modules["caio"] = None

    from weft.host import memory
    from weft_instance.runner import main, process_tree, tether

    memory.trim_after_startup = memory.release = lambda: None
    main.become_runner = _run_in_place
    process_tree.adopt_orphans = lambda: None
    process_tree.children = lambda: ()  # no simulated application has any
    tether.command = lambda *_arguments: ["tether"]  # a unit kills what its main process leaves behind
    PROGRAMS["tether"] = lambda _arguments: wait_until(lambda: False)


def _run_in_place(launch: Any, *_rest: object) -> None:
    from weft_instance.runner.children import exit_with_signal
    from weft_instance.runner.runner import Runner

    code = Runner(launch, structlog.get_logger()).run()
    sys.exit(code if code >= 0 else exit_with_signal(-code))


def _separate_global_variables() -> None:
    from weft.kernel import blocking, event_loop, troubles
    from weft_instance.runner import children
    from weft_instance.supervisor import home, stored_sockets

    stored = stored_sockets.stored_by_systemd.__wrapped__
    KERNEL.private += [
        (troubles.TROUBLES, "__dict__", lambda _: vars(troubles.Troubles())),
        (blocking, "_disk_threads", lambda _: {}),
        (blocking, "_resolver", lambda _: blocking.Threads(blocking.LOOK_UP_THREADS_MAX)),
        (blocking, "_look_ups", lambda _: {}),
        (event_loop.EventLoop, "threads", lambda _: blocking.Threads(32)),
        (home, "stored_by_systemd", lambda _: functools.cache(stored)),
        (children, "_running", lambda _: {}),
    ]


def _order_sets() -> None:
    """An object's usual hash is its address, and so the order of a set would differ from run to run.

    A class that has instances already keeps its hash, because these may be the keys of a dictionary.
    """
    in_use = {base for kind in set(map(type, _all_objects())) for base in kind.__mro__}
    for name, module in list(sys.modules.items()):
        if module and name.startswith((*ROOTS, *_LIBRARIES)):
            for it in vars(module).values():
                if isinstance(it, type) and it.__module__ == name and it not in in_use:
                    with suppress(TypeError):  # a class in C
                        if it.__hash__ is object.__hash__:
                            it.__hash__ = lambda _self: 0


def _capture_logs() -> None:
    from weft.telemetry import logs

    def capture(_logger: object, level: str, event: dict[str, Any]) -> None:
        event = structlog.processors.format_exc_info(None, level, event)
        for read in log_readers if KERNEL.thread else ():
            read(KERNEL.process, level, event)
        raise structlog.DropEvent

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            event = {"event": record.getMessage(), "logger": record.name}
            if record.exc_info:
                event["exception"] = "".join(traceback.format_exception(record.exc_info[1]))
            for read in log_readers if KERNEL.thread else ():
                read(KERNEL.process, record.levelname.lower(), event)

    logs.configure = lambda *_arguments, **_options: None
    structlog.configure([capture], structlog.make_filtering_bound_logger(logging.INFO))
    logging.basicConfig(handlers=[Handler()], level=logging.WARNING, force=True)
