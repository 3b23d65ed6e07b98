"""The control socket of a running supervisor: one line of JSON each way.

`weft enable` sends new settings. `weft unit`, and the new supervisor in a hot restart, request steps such as
a drain. The two ends may be of different versions. Whatever a supervisor does not understand needs a restart.
"""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from enum import StrEnum
from pathlib import Path

import msgspec
import structlog

from weft.host.private_socket import PrivateSocket, control_socket
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem, WeftError

from ..runner.steps import Step

LINE_BYTES_MAX = 1024 * 1024
REPLY_BYTES_MAX = 32 * LINE_BYTES_MAX  # an inheritance has the rows of mesh discovery
TIMEOUT_S = 120.0
DRAIN_TIMEOUT_S = 3600.0 + TIMEOUT_S  # beyond the longest --drain-timeout

log = structlog.get_logger(__name__)


class Update(msgspec.Struct, forbid_unknown_fields=True):
    variables: dict[str, str]  # as in the unit's environment file; "" removes one
    token: str


class Request(msgspec.Struct):
    step: Step
    environment: dict[str, str] = {}  # of the successor, or the variables with the new metadata
    for_good: bool = False  # no start follows the drain
    exit_code: int = 0  # of the application
    proxy: str = ""  # the shared one, in which the successor runs


class UpdateOutcome(StrEnum):
    UNCHANGED = "unchanged"
    APPLIED = "applied"
    NEEDS_RESTART = "restart"


class Inheritance(msgspec.Struct, kw_only=True):
    """The state that a supervisor hands to the next one, because no setting has it.

    A field that is added later needs a default, since the previous release does not send it.
    """

    registry: str
    token: str
    credential: str
    is_credential_old: bool
    instance_id: str
    port: int
    address: str
    sidecar_port: int
    local_address: str
    is_drained: bool
    is_outage: bool
    own_maintenance: list[str]
    discovery: str = ""  # the state of mesh discovery, as JSON
    file_token: str = ""  # the last token of the token file that was put to use
    must_hand_over: bool = False  # the credential may belong to an earlier token
    has_passed: bool = True  # 0.6.0 does not say, and an upgrade holds nothing back
    foreign_listeners: list[int] = []


class Reply(msgspec.Struct, omit_defaults=True):
    outcome: UpdateOutcome = UpdateOutcome.NEEDS_RESTART
    error: str = ""
    waits_for: str = ""  # the step is not done yet, so ask again
    inheritance: Inheritance | None = None
    is_daemon: bool = False
    proxy: str = ""  # the shared one, in which the instance runs
    obstacle: str = ""  # why it runs alone instead
    unrouted: str = ""  # why no route leads to the admitted instance
    unserved: tuple[str, ...] = ()  # where its service's calls go instead, and find no healthy instance


Handler = Callable[[Update | Request], Awaitable[Reply]]


def send(state_dir: Path, update: Update) -> UpdateOutcome | None:
    """Sends new settings to the supervisor in `state_dir`, and returns the outcome, or None if none listens.

    An update that needs no restart is in effect on return. Raises EnvironmentProblem.
    """
    reply = ask(state_dir, update)
    return reply.outcome if reply else None


def ask(state_dir: Path, message: Update | Request) -> Reply | None:
    """Sends a message to the supervisor in `state_dir`, and returns its reply, or None if none listens.

    Raises EnvironmentProblem.
    """
    return ask_at(control_socket(state_dir), message)


def ask_at(place: PrivateSocket, message: Update | Request) -> Reply | None:
    is_drain = isinstance(message, Request) and message.step is Step.DRAIN
    try:
        supervisor = place.connect(DRAIN_TIMEOUT_S if is_drain else TIMEOUT_S)
    except OSError:
        supervisor = None
    if supervisor is None:
        return None
    with supervisor, supervisor.makefile("rb") as replies:
        try:
            supervisor.sendall(msgspec.json.encode(message) + b"\n")
            reply = msgspec.json.decode(replies.readline(REPLY_BYTES_MAX), type=Reply)
        except OSError, msgspec.DecodeError:
            raise EnvironmentProblem("the running sidecar did not answer; run the command again") from None
    if reply.error:
        raise EnvironmentProblem(f"{reply.error}; nothing has changed")
    return reply


async def serve(place: PrivateSocket, handle: Handler) -> None:
    """Serves the control socket until cancelled, handling clients concurrently.

    `handle` may raise WeftError.
    """
    tasks = Tasks()
    loop = asyncio.get_running_loop()
    clients: set[socket.socket] = set()
    try:
        listener = place.listen()
    except OSError as error:
        log.warning("failed to listen for settings updates; changes need a restart", error=str(error))
        return
    with listener:
        # Not `sock_accept`, which can lose a client when it is cancelled. That client would wait for as long
        # as a replaced supervisor lingers.
        loop.add_reader(listener, (is_readable := asyncio.Event()).set)
        try:
            while await is_readable.wait():
                is_readable.clear()
                with contextlib.suppress(OSError):
                    client, _ = listener.accept()
                    clients = {client, *(other for other in clients if other.fileno() >= 0)}
                    tasks.spawn(_handle_client(client, handle), "client")
        finally:
            loop.remove_reader(listener)
            with contextlib.suppress(OSError):
                place.remove()
            await tasks.close()
            await asyncio.sleep(0)  # transports close in the next turn
            for client in clients:
                client.close()


async def _handle_client(client: socket.socket, handle: Handler) -> None:
    reader, writer = await asyncio.open_unix_connection(sock=client, limit=LINE_BYTES_MAX)
    with contextlib.closing(writer), contextlib.suppress(OSError):
        try:
            reply = await handle(_decode(await asyncio.wait_for(reader.readline(), TIMEOUT_S)))
        except WeftError as error:
            reply = Reply(error=str(error))
        except ValueError, msgspec.DecodeError:
            reply = Reply()
        writer.write(msgspec.json.encode(reply) + b"\n")


def _decode(line: bytes) -> Update | Request:
    try:
        return msgspec.json.decode(line, type=Update)
    except msgspec.ValidationError:
        return msgspec.json.decode(line, type=Request)
