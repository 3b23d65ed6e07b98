"""A proxy's end of the channel to its parent, `weft run`.

`weft_instance/runner/channel.py` has the protocol.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from weft.kernel.aio import Tasks, next_tick
from weft.kernel.errors import EnvironmentProblem

from ..runner.channel import HEARTBEAT_S, Channel, Message
from ..runner.held_sockets import HeldSockets
from ..runner.steps import Step
from .stored_sockets import Changes
from .updates import Reply, Request


class RunnerLink:
    """`held`, `notes` and `hold_s` are what the last proxy has left, and are set by `open`."""

    def __init__(self, name: str) -> None:
        """Raises EnvironmentProblem."""
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            connection.connect(f"\0{name}")
        except OSError as error:
            connection.close()
            raise EnvironmentProblem(f"no `weft run` waits for this sidecar: {error.strerror}") from None
        self._channel = Channel(connection)
        self._messages = asyncio.Queue[Message | None]()
        self._tasks = Tasks()
        self._has_given_up = False
        self._application_has_ended = asyncio.Event()
        self.held = HeldSockets()
        self.notes: dict[str, str] = {}
        self.hold_s = 0.0

    async def open(self) -> None:
        """Raises EnvironmentProblem."""
        asyncio.get_running_loop().add_reader(self._channel.socket.fileno(), self._receive)
        self._tasks.spawn_loop(self._beat, "heartbeat to the runner")
        if (greeting := await self._messages.get()) is None:
            raise EnvironmentProblem("its `weft run` has ended")
        self.notes = greeting["notes"]
        self.hold_s = greeting["hold_s"]

    def give_up(self) -> None:
        """Has the runner stop the application."""
        self._has_given_up = True
        self.send({"gives_up": True})

    async def aclose(self) -> None:
        if self._has_given_up:  # the reason is printed next, and must follow the application's last lines
            await self._application_has_ended.wait()
        await self._tasks.close()
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._channel.socket.fileno())
        loop.remove_writer(self._channel.socket.fileno())
        self._channel.socket.close()

    async def serve(
        self, answer: Callable[[Request], Awaitable[Reply]], on_redirect: Callable[[str], None]
    ) -> None:
        """Returns once the runner has gone."""

        async def reply(request: Request) -> None:
            outcome = Reply()
            try:
                outcome = await answer(request)
            finally:  # the runner must not wait for a step that has failed
                self.send({"answers": request.step, **msgspec.to_builtins(outcome)})

        while (message := await self._messages.get()) is not None:
            if "step" in message:
                self._tasks.spawn(reply(msgspec.convert(message, Request)), "step")
            else:
                on_redirect(message["redirect"])

    def send(self, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
        self._channel.send(message, sockets)
        self._flush()

    def notify(self, *lines: str) -> None:
        self.send({"notify": lines})

    def hold(self, changes: Changes) -> None:
        for address, sockets in changes.items():
            self.send({"held": address}, sockets)

    def note(self, name: str, text: str) -> None:
        """Leaves a note for the next proxy."""
        if self.notes.get(name) != text:
            self.notes[name] = text
            self.send({"note": name, "text": text})

    def _flush(self) -> None:
        self._channel.flush()
        loop = asyncio.get_running_loop()
        if self._channel.has_unsent:
            loop.add_writer(self._channel.socket.fileno(), self._flush)
        else:
            loop.remove_writer(self._channel.socket.fileno())

    def _receive(self) -> None:
        try:
            for message, sockets in self._channel.receive():
                if "held" in message:
                    self.held.replace(message["held"], sockets)
                else:
                    self._messages.put_nowait(message)
                if message.get("step") == Step.END:
                    self._application_has_ended.set()
        except EOFError:
            self._application_has_ended.set()
            asyncio.get_running_loop().remove_reader(self._channel.socket.fileno())
            self._messages.put_nowait(None)

    async def _beat(self) -> None:
        while True:
            await next_tick(HEARTBEAT_S)
            if not self._channel.has_unsent:  # a suspended runner reads nothing
                self._channel.send({})
