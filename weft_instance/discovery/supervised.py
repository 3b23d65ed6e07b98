"""What the view needs of its instance's supervisor, when the application registers or looks up a service.

The *view* is the copy of Consul's HTTP API that `--mesh-discovery` serves to one application.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from .answers import Found
from .registration import Own
from .relay import Sender
from .state import Registered


class Replaced(Exception):
    """Expected. A hot restart has given the instance to another supervisor, whose view serves it now."""


class Supervised(Protocol):
    """The coroutines raise WeftError or Replaced."""

    @property
    def own(self) -> Own: ...

    @property
    def token(self) -> str:
        """The supervisor's. The application never sees it, and borrows it only if it is a local secret."""

    @property
    def sender(self) -> Sender:
        """For the supervisor's own requests."""

    @property
    def trusted_users(self) -> tuple[int, ...]:
        """The ids of the users who may borrow a local secret."""

    @property
    def registered(self) -> Registered: ...

    @property
    def is_new_run(self) -> bool:
        """Whether the application has not registered itself since its port was last closed."""

    def definition_with(self, registered: Registered) -> dict[str, Any]:
        """Returns the instance's definition with what is registered, without checks and sidecar."""

    async def usable_address(self, address: str) -> str:
        """Returns `address` if other machines can call the instance there, or else the node's."""

    def on_registered(self) -> None:
        """The application has registered itself, and so is ready."""

    async def settled(self) -> None:
        """Returns once the instance may be changed."""

    async def adopt(self, registered: Registered) -> None:
        """Gives the instance what the application has registered, and a row to each further registration."""

    async def addresses(self, found: Sequence[Found]) -> tuple[list[str], Sequence[int]]:
        """Returns the hosts of one service's rows, and the listeners' ports. The sidecar serves them."""
