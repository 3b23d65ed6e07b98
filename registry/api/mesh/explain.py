"""`POST /v1/mesh/explain`: `weft explain` for browsers, which cannot run the sidecar's code."""

from functools import cache, partial
from typing import TYPE_CHECKING, Annotated, TypedDict

from weft.answers.explanation import Explanation
from weft.answers.marks import NEEDED
from weft.kernel.errors import UsageError
from weft.protocol.peers import split_qualified
from weft.protocol.ports import without_port

from ...acl.caller import PermissionDenied
from ...catalog.imported import read_qualified
from ...catalog.state import WatchKey
from ...catalog.tables.services import split_instance_key
from ...errors import NotFound
from ...measurements.flows import sum_states
from ...measurements.reasons import APP_UNREACHABLE, unpack_reasons
from ...measurements.tally import INSTANCE, Tally
from ..http.declare import Routes, first
from ..http.errors import BadRequest
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.operation import Status, Text
from ..http.permission import IN_HANDLER
from ..http.route import at_leader
from .service_states import count_by_state
from .traffic_view import WINDOW_S
from .view import MAY_SEE_PROXY, readable_view, render_metadata

if TYPE_CHECKING:
    from sidecar.explain.document import Observations

ROUTES = Routes("traffic")

# Size limits, because explaining blocks the server's event loop. The `weft explain` command runs on the
# user's machine and has no such limits.
BODY_BYTES_MAX = 16 * 1024
PROXIES_MAX = 8
CONFIG_BYTES_MAX = 256 * 1024  # the total for all proxies
_TOO_LARGE = "this is too large for the server to explain; run `weft explain`"


class ExplainRequest(TypedDict):
    Source: Annotated[str, NEEDED]
    Destination: Annotated[str, NEEDED]
    Method: Annotated[str, "`GET` by default."]
    Path: Annotated[str, "`/` by default."]
    Headers: dict[str, str]  # they may hold secrets, so the route's method is POST
    Host: Annotated[str, "For a gateway."]
    Port: Annotated[int, "For a gateway."]


def _check_size(reading: ReadRequest) -> None:
    if len(reading.body) > BODY_BYTES_MAX:
        raise BadRequest(_TOO_LARGE)


@ROUTES.add(
    "POST /v1/mesh/explain",
    IN_HANDLER,
    Explanation,
    MAY_SEE_PROXY,
    Status(404, Annotated[Text, "The source is not registered, or has no sidecar."]),
    at_leader,
    first(_check_size),
)
def explain(reading: ReadRequest, body: Annotated[ExplainRequest, "Up to 16 KiB."]) -> ReadResult:
    """Explain what the sidecars would do with a request.

    The leader answers. With `stale`, a follower does, and leaves out whether instances are preferred or
    avoided.
    """
    from sidecar.explain.request import Explainer, ProxyView, Request, Unexplained
    from sidecar.explain.tree import build_nodes

    source = body["Source"]
    destination = body["Destination"]
    if not source or not destination:
        raise BadRequest("Source and Destination are required")
    headers = list(body["Headers"].items())
    request = (body["Method"] or "GET", body["Path"] or "/", headers, body["Host"], body["Port"])
    entrance = without_port(destination) if split_qualified(source)[1] else source
    sizes: list[int] = []
    keys: set[WatchKey] = set()

    @cache
    def load_proxy(service: str, instance: str) -> ProxyView:
        try:
            compiled = readable_view(reading, service, instance)
        except (NotFound, PermissionDenied) as error:
            if service == entrance:
                raise
            raise Unexplained(str(error)) from None
        sizes.append(sum(resource.ByteSize() for resource in compiled.resources.values()))
        if len(sizes) > PROXIES_MAX or sum(sizes) > CONFIG_BYTES_MAX:
            raise BadRequest(_TOO_LARGE)
        keys.update(compiled.keys)
        return ProxyView(render_metadata(reading, service, compiled), compiled.resources.values())

    load_proxy(entrance, "")  # load this proxy here, so that an error stays a 403 or 404, not a 400
    explainer = Explainer(
        load_proxy, cache(partial(_observe, reading, source)), now_unix_s=reading.parts.writer.now_ms() / 1000
    )
    try:
        document = explainer.explain(source, destination, Request(*request))
    except UsageError as error:
        raise BadRequest(str(error)) from None
    return read_result(reading.state.read(None, *sorted(keys)), document | {"Steps": build_nodes(document)})


def _observe(reading: ReadRequest, source: str, service: str) -> Observations:
    """Returns what `/v1/mesh/service` tells the command line of the instances of `service`.

    No ACL filter is needed, because the explanation lists only the instances that the token may read.
    """
    from sidecar.explain.document import Observed

    aggregator = reading.parts.server.aggregator
    now = aggregator.now()  # notices a change of leader
    if not aggregator.leads:  # a follower, which answers `?stale`, lacks the reports of most sidecars
        return {}
    states = sum_states(aggregator.store.gauges.open_counts()[1])
    reported = {
        split_instance_key(key)[1:]: callers for (key, name), callers in states.items() if name == service
    }
    parts = aggregator.store.parts.edges(now, WINDOW_S, lambda part: part[:2] == (INSTANCE, service))
    tallies = {split_instance_key(part.name)[1:]: tally for part, tally in parts.items()}
    registered = {(row.node.name, row.service.id) for row in read_qualified(reading.state, service).rows}
    observations = {}
    for place in registered | reported.keys():
        tally = tallies.get(place) or Tally()
        undelivered = unpack_reasons(tally.reasons).get(APP_UNREACHABLE, 0)
        counts = count_by_state(reported.get(place), source)
        observations[place] = Observed(counts, tally.ended - tally.failed, undelivered)
    return observations
