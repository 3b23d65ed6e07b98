"""Replaces a supervisor's process while the instance stays registered and serves.

1. The old supervisor starts a successor from the program now on disk.
2. The successor asks for its `Inheritance`, and starts a sidecar that takes over the listening sockets.
3. Once that serves, the successor takes over. The old supervisor makes it the unit's main process, and frees
   the instance's locks. It exits when its own sidecar has closed its last connection.

Until step 3, the successor leaves the registration alone, so its failure changes nothing.
"""

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import replace

from weft.host.private_socket import PrivateSocket
from weft.kernel.aio import run_until_first
from weft.kernel.errors import EnvironmentProblem

from ..runner.steps import Step
from .core import Core
from .credential import CredentialFile
from .home import Home
from .instance import Registration
from .plan import SUCCESSOR_VARIABLE
from .updates import Inheritance, Request, ask_at


class Replacement:
    """The old supervisor's side of a hot restart. `successor_pid` is set once a new one has taken over."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self.successor_pid = 0
        self.successor_proxy = ""
        self.is_idle = asyncio.Event()  # set unless a successor is starting or has taken over
        self.is_idle.set()
        self._taken_over = asyncio.Event()

    async def run(self, environment: Mapping[str, str]) -> None:
        """Starts a new supervisor, and returns once it has taken over. Raises EnvironmentProblem."""
        successor = self._home.successor()

        async def start() -> None:
            raise EnvironmentProblem(await successor.run({**environment, SUCCESSOR_VARIABLE: "1"}))

        self.is_idle.clear()
        self._taken_over.clear()
        try:
            await run_until_first(start(), self._taken_over.wait())
        except EnvironmentProblem as error:
            self.is_idle.set()
            raise EnvironmentProblem(f"the hot restart failed: {error}") from None
        self.successor_pid = successor.pid

    def on_take_over(self, proxy: str) -> None:
        self.successor_proxy = proxy
        self._taken_over.set()


def inheritance(
    registration: Registration,
    credential: CredentialFile,
    core: Core,
    file_token: str,
    foreign_listeners: Collection[int],
    discovery: str = "",
) -> Inheritance:
    """Returns the state that the old supervisor hands to the new one: registration, credential and drain."""
    instance = registration.instance
    api = registration.api
    return Inheritance(
        registry=api.registry,
        token=api.token,
        credential=credential.current.to_json().decode(),
        is_credential_old=credential.is_old,
        instance_id=instance.id,
        port=instance.port,
        address=instance.address,
        sidecar_port=instance.sidecar_port,
        local_address=instance.local_address,
        is_drained=core.is_drained,
        is_outage=core.is_outage,
        own_maintenance=core.own_maintenance,
        discovery=discovery,
        file_token=file_token,
        must_hand_over=credential.must_hand_over,
        has_passed=core.has_passed,
        foreign_listeners=sorted(foreign_listeners),
    )


async def inherit(place: PrivateSocket, registration: Registration, core: Core) -> Inheritance:
    """Fetches the old supervisor's state, applies it to `registration` and `core`, and returns it.

    Raises EnvironmentProblem.
    """
    reply = await asyncio.to_thread(ask_at, place, Request(Step.INHERIT))
    if reply is None or (old := reply.inheritance) is None:
        raise EnvironmentProblem(f"no supervisor in {place.path.parent} waits for a successor")
    instance = registration.instance
    if (instance.id, instance.port, registration.api.registry) != (old.instance_id, old.port, old.registry):
        raise EnvironmentProblem("a hot restart keeps the id, the port and the registry; restart instead")
    adopt(old, registration, core)
    core.on_succeeding(has_passed=old.has_passed)
    return old


def adopt(old: Inheritance, registration: Registration, core: Core) -> None:
    kept = replace(
        registration.instance,
        address=old.address,
        sidecar_port=old.sidecar_port,
        local_address=old.local_address,
    )
    registration.adopt(kept, old.token)
    registration.credential_token = None if old.must_hand_over else old.token
    core.on_inherited(is_drained=old.is_drained, is_outage=old.is_outage, own_maintenance=old.own_maintenance)


async def take_over(place: PrivateSocket, proxy: str) -> None:
    """Asks the old supervisor to hand over, because the new sidecar serves. Raises EnvironmentProblem."""
    await asyncio.to_thread(ask_at, place, Request(Step.TAKE_OVER, proxy=proxy))
