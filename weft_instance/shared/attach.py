"""Hands the instance of a `weft-service@` unit to a shared proxy, one process with several sidecars.

The unit's own process then becomes the stand-in, a shell script that acts for the instance in its unit.
"""

import contextlib
import fcntl
import os
import select
import socket
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from weft.api_client.client import ApiClient
from weft.host import systemd
from weft.host.import_path import python_command, without_working_directory
from weft.host.private_socket import SocketFile, control_socket, handover_socket
from weft.host.programs import installed_command
from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.blocking import wait_for_calls
from weft.kernel.errors import DataDirProblem, EnvironmentProblem

from ..runner.held_sockets import HOLD_S
from ..supervisor import plan
from ..supervisor.instance import Instance
from ..supervisor.local_lock import KEPT
from ..supervisor.stored_sockets import LOCKER, Locker, store_in_systemd, stored_by_systemd
from . import carried_state, drop_ins
from .protocol import BUILD, START_S, Attachment, Descriptors, Greeting, obstacle_between, obstacle_in

STAND_IN = Path(__file__).with_name("stand_in.sh")
OFFER_S = 5.0  # for the last process to offer its sockets


def attach(
    address: Path,
    api: ApiClient,
    instance: Instance,
    settings: plan.Settings,
    options: Mapping[str, Any],
    surroundings: Mapping[str, str],
) -> str:
    """Returns only if the instance must run alone, with the reason. Raises EnvironmentProblem."""
    if (state_dir := settings.sidecar.state_dir) is None:
        return "it has no --state-dir"
    if obstacle := obstacle_in(api, instance, settings) or drop_ins.obstacle_of(state_dir.name):
        return obstacle
    try:
        proxy, greeting = _connect_to_own_build(address, state_dir.name)
    except (FileNotFoundError, ConnectionRefusedError) as error:
        return f"{address}: {error.strerror}"
    except (OSError, msgspec.DecodeError) as error:
        raise EnvironmentProblem(
            f"the shared proxy does not answer ({error}); see: journalctl -u weft-proxy@{address.stem}"
        ) from None
    with proxy:
        if greeting.build != BUILD:
            return f"the proxy runs another Weft, {greeting.build}"
        if obstacle := obstacle_between(surroundings, greeting.surroundings):
            return obstacle
        if has_moved := _last_proxy(state_dir) != address:
            fetch_state(state_dir)
        attachment = Attachment(
            plan.encode(api, instance, settings),
            dict(options),
            is_successor=bool(os.environ.pop(plan.SUCCESSOR_VARIABLE, "")),
            has_moved=has_moved,
            has_store=systemd.has_store(),
            watchdog_s=systemd.watchdog_s(),
        )
        try:
            _hand_over(proxy, address, state_dir, attachment)
        except OSError as error:
            raise EnvironmentProblem(
                f"failed to hand the instance to the proxy at {address}: {error}"
            ) from None


def _connect_to_own_build(address: Path, key: str) -> tuple[socket.socket, Greeting]:
    proxy, greeting = _connect(address)
    if greeting.build == BUILD:
        return proxy, greeting
    with proxy:
        proxy.sendall(f"replace {key}\n".encode())
        if problem := _read_line(proxy):
            raise EnvironmentProblem(f"failed to replace the proxy {address.stem}: {problem}")
    return _connect(address)


def _connect(address: Path) -> tuple[socket.socket, Greeting]:
    with socket.socket(socket.AF_UNIX) as proxy:
        proxy.connect(str(address))
        if not select.select([proxy], [], [], HOLD_S)[0]:
            stored_by_systemd().refuse()
        proxy.settimeout(START_S)
        return proxy.dup(), msgspec.json.decode(_read_line(proxy), type=Greeting)


def _read_line(proxy: socket.socket) -> str:
    """Returns "" at the end. It reads no further, because the stand-in gets the rest."""
    with proxy.makefile("rb", buffering=0) as lines:
        return lines.readline().decode().strip()


def _last_proxy(state_dir: Path) -> Path | None:
    with contextlib.suppress(OSError, ValueError):
        if not (state_dir / SUPERVISED_FILE).exists():  # a process of its own has that
            return Path((state_dir / plan.PROXY_FILE).read_text().strip())
    return None


def fetch_state(state_dir: Path) -> None:
    """Brings the saved state back from the proxy that has it, so that no start needs the servers."""
    if (address := _last_proxy(state_dir)) is None:
        return
    files: list[int] = []
    is_successor = plan.SUCCESSOR_VARIABLE in os.environ  # the instance there goes on if this one fails
    names = b""
    with contextlib.suppress(OSError, msgspec.DecodeError), _connect(address)[0] as proxy:
        proxy.sendall(f"{'copy' if is_successor else 'take'} {state_dir.name}\n".encode())
        names, files, _, _ = socket.recv_fds(proxy, select.PIPE_BUF, len(carried_state.NAMES))
    carried_state.replace(state_dir, dict(zip(names.decode().split(), files, strict=False)))
    for descriptor in files:
        os.close(descriptor)


def _hand_over(proxy: socket.socket, address: Path, state_dir: Path, attachment: Attachment) -> NoReturn:
    control = control_socket(state_dir)
    handover = handover_socket(state_dir)
    try:
        state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        bound = [place.bind().detach() for place in (control, handover)]
    except OSError as error:
        raise DataDirProblem(f"state directory {state_dir}: {error.strerror}") from None
    locker = Locker()
    log, to_log = os.pipe()
    passed = list(
        Descriptors(to_log, os.dup(locker.socket.fileno()), os.open(state_dir, os.O_RDONLY), *bound)
    )
    if attachment.has_moved:
        files = carried_state.open_files(state_dir, is_for_successor=attachment.is_successor)
        attachment.state_files = list(files)
        passed += files.values()
    if attachment.is_successor:
        connections = [place.connect(OFFER_S) for place in (control, control, handover)]
        passed += (connection.detach() for connection in connections if connection)
        select.select(passed[-1:], [], [], OFFER_S)  # or else the proxy could wait for itself
    else:
        with contextlib.closing(stored_by_systemd()) as held:
            locker.put(held)
            systemd.store(LOCKER, [locker.socket.fileno()])
            store_in_systemd(dict.fromkeys(held, ()))
    socket.send_fds(proxy, [f"attach {state_dir.name}\n".encode()], passed)
    proxy.sendall(msgspec.json.encode(attachment, enc_hook=str) + b"\n")
    for descriptor in passed:
        os.close(descriptor)
    _await_claim(proxy, log, handover)
    control.publish()
    if attachment.is_successor:  # only now does systemd listen to this process
        systemd.store(LOCKER, [locker.socket.fileno()])
    else:
        handover.publish()
    with contextlib.suppress(OSError):
        (state_dir / plan.PROXY_FILE).write_text(f"{address}\n")
    carried_state.replace(state_dir, {})
    _become_stand_in(proxy, log)


def _await_claim(proxy: socket.socket, log: int, handover: SocketFile) -> None:
    """Passes the log on meanwhile. Raises SystemExit if the instance ends first."""
    watched = [log, proxy.fileno()]
    code = None
    while watched:
        if log in select.select(watched, [], [])[0]:
            if not os.write(sys.stderr.fileno(), os.read(log, select.PIPE_BUF)):
                watched.remove(log)
            continue
        match _read_line(proxy).split(" ", 1):
            case ["publish"]:
                handover.publish()
                proxy.sendall(b"published\n")
            case ["claimed"]:
                return
            case ["exit", text]:
                code = int(text)
            case [""]:
                watched.remove(proxy.fileno())
    if code is None:
        raise EnvironmentProblem("the shared proxy has ended")
    raise SystemExit(code)


def _become_stand_in(proxy: socket.socket, log: int) -> NoReturn:
    wait_for_calls()  # messages to systemd
    proxy.setblocking(True)
    manager = systemd.open_notify_socket() or os.open(os.devnull, os.O_WRONLY)
    # The copies lie above the shell's numbers. Those of the locks stay open, as in any other layout.
    for lock in KEPT.values():
        fcntl.fcntl(lock, fcntl.F_DUPFD, 10)
    copies = [fcntl.fcntl(its, fcntl.F_DUPFD_CLOEXEC, 10) for its in (proxy.fileno(), log, manager)]
    for number, copy in enumerate(copies, 3):
        os.dup2(copy, number)
    succeed = [*python_command(), "-m", f"{__package__}.succeed", *installed_command(), *sys.argv[1:]]
    os.execve("/bin/sh", ["sh", str(STAND_IN), *succeed], without_working_directory(os.environ))
