"""`/v1/event/list` at an agent: the cluster's events, filtered by this node and its own services."""

from collections.abc import Sequence
from urllib.parse import urlencode

from weft.answers import Json

from ...api.http.handling import Call
from ...api.http.respond import TEXT_TYPE, Reply
from ...api.kv.event import EVERY_NODE, event_index
from ...catalog.tables.events import EVENTS_MAX, Event, matches_node
from .server_client import REQUEST_TIMEOUT_S, ServerClient

PATH = "/v1/event/list"
# How many events' filter results the agent remembers. Clients list different subsets, so the agent sees
# events out of order. The factor of 4 avoids evicting the result for an event that is still listed.
VERDICTS_MAX = 4 * EVENTS_MAX
_LOCAL_PARAMS = ("index", "wait", "token", "pretty", "cached")


class LocalEvents:
    """Lists the events that match this node. Each event is matched only once, when the agent first sees it.
    Otherwise a change of services or tags would make `consul watch` run its handler for old events."""

    def __init__(self, servers: ServerClient) -> None:
        self._servers = servers
        self._verdicts: dict[str, bool] = {}  # by event id, oldest first

    async def list_all(self, call: Call) -> Reply:
        """Blocks until the last event of the filtered list changes. Raises NoServers, BadRequest."""
        query = call.query
        now = call.parts.clock.monotonic
        secret = call.token.secret
        passed_on = [pair for pair in query.pairs() if pair[0] not in _LOCAL_PARAMS]
        target = f"{PATH}?{urlencode([(EVERY_NODE.name, ''), *passed_on])}"
        client_index = query.index()
        deadline = now() + query.wait_s()
        parked = ""
        wait_s = 0.0
        while True:
            timeout_s = REQUEST_TIMEOUT_S + wait_s * 17 / 16
            response = await self._servers.request("GET", target + parked, secret, within_s=timeout_s)
            if response.status != 200:
                return Reply(response.status, response.body, response.headers.get("Content-Type", TEXT_TYPE))
            rows = self._filter_for_node(call, response.json())
            index = event_index(rows[-1]["ID"]) if rows else 1
            wait_s = deadline - now()
            if index != client_index or wait_s <= 0:
                meta = {
                    key: value
                    for key, value in response.headers.items()
                    if key.lower().startswith("x-consul-")
                }
                meta = {key: value for key, value in meta.items() if key.lower() != "x-consul-index"}
                return call.json(rows, meta | {"X-Consul-Index": str(index)})
            parked = f"&index={response.headers['X-Consul-Index']}&wait={int(wait_s * 1000) + 1}ms"

    def _filter_for_node(self, call: Call, rows: Sequence[Json]) -> list[Json]:
        agent = call.parts.agent
        services = agent.services()
        for row in rows:
            if row["ID"] not in self._verdicts:
                filters = row["NodeFilter"], row["ServiceFilter"], row["TagFilter"]
                event = Event(row["LTime"], row["ID"], row["Name"], b"", *filters)
                self._verdicts[event.id] = matches_node(event, agent.node.name, services)
        mine = [row for row in rows if self._verdicts[row["ID"]]]
        for oldest in list(self._verdicts)[:-VERDICTS_MAX]:
            del self._verdicts[oldest]
        return mine
