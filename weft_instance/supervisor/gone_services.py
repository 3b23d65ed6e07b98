"""Finds the upstreams that `--mesh-discovery` has added for services that have since left the catalog.

They can make room for new ones. An application may hold an address for as long as it runs, and never look it
up again. So neither age nor idleness shows that an upstream is spare, but only that its calls have nowhere to
go.
"""

from collections.abc import Sequence
from functools import cache
from itertools import filterfalse, islice
from urllib.parse import quote

from weft.api_client.client import ApiClient
from weft.protocol.peers import qualified, split_qualified


class GoneServices:
    """Remembers the order in which services have gone. One that is only being replaced is then the last."""

    def __init__(self) -> None:
        self._gone: list[str] = []  # the one that has been gone longest comes first

    def find_spare(self, api: ApiClient, services: Sequence[str], count: int) -> list[str]:
        """Notes which of `services` have gone, and returns up to `count` of them, the longest gone first.

        `services` are in the order in which they were found. Blocks. Raises ApiError, Unavailable.
        """

        @cache
        def names_in(peer: str) -> frozenset[str]:
            return frozenset(api.call("GET", "/v1/catalog/services", {"peer": peer} if peer else {}))

        def is_listed(service: str) -> bool:
            name, peer = split_qualified(service)
            return name in names_in(peer)

        def leads_elsewhere(service: str) -> bool:
            return any(map(is_listed, _targets_of(api, service)))

        gone = set(filterfalse(is_listed, services))
        # Among those that go together, the first found come last: programs find lasting services first.
        in_order = dict.fromkeys((*self._gone, *reversed(services)))
        self._gone = [service for service in in_order if service in gone]
        return list(islice(filterfalse(leads_elsewhere, self._gone), count))


def _targets_of(api: ApiClient, service: str) -> list[str]:
    """The services to which this cluster's routes, splits and fail-overs send its calls."""
    name, peer = split_qualified(service)
    if peer:
        return []
    targets = api.get(f"/v1/discovery-chain/{quote(name, safe='')}")["Chain"]["Targets"]
    return [qualified(target["Service"], target.get("Peer", "")) for target in targets.values()]
