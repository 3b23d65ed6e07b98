"""`POST /v1/mesh/explain`: `weft explain` for browsers, which cannot run the sidecar's code."""

from functools import cache, partial

from weft.kernel.errors import UsageError
from weft.protocol.peers import split_qualified
from weft.protocol.ports import without_port

from ...acl.caller import PermissionDenied
from ...catalog.imported import read_qualified
from ...catalog.state import WatchKey
from ...catalog.tables.services import split_instance_key
from ...errors import NotFound
from ...local_services.fields import Fields, decode_object, read_strict
from ...measurements.flows import Callers, Pair, sum_states
from ..http.errors import BadRequest
from ..http.handling import ReadRequest, ReadResult, read_result
from .service_states import count_by_state
from .view import readable_view, render_metadata

# Size limits, because explaining blocks the server's event loop. The `weft explain` command runs on the
# user's machine and has no such limits.
BODY_BYTES_MAX = 16 * 1024
PROXIES_MAX = 8
CONFIG_BYTES_MAX = 256 * 1024  # the total for all proxies
_TOO_LARGE = "this is too large for the server to explain; run `weft explain`"


def explain(reading: ReadRequest) -> ReadResult:
    """Explains a request: `{"Source", "Destination", "Method", "Path", "Headers", "Host", "Port"}`.

    It changes nothing.
    The response is that of `weft explain --format json`. `Steps` adds its tree as `[text, steps]` pairs.
    The token needs the rights of `/v1/mesh/proxy/:service`. Headers may hold secrets, so the method is POST.
    """
    from sidecar.policy.explain_document import add_caller_states
    from sidecar.policy.explain_request import Explainer, ProxyView, Request, Unexplained
    from sidecar.policy.explain_tree import build_nodes

    if len(reading.body) > BODY_BYTES_MAX:
        raise BadRequest(_TOO_LARGE)
    source, destination, request = read_strict(decode_object(reading.body), "", _parse_request)
    first = without_port(destination) if split_qualified(source)[1] else source
    sizes: list[int] = []
    keys: set[WatchKey] = set()

    @cache
    def load_proxy(service: str, instance: str) -> ProxyView:
        try:
            compiled = readable_view(reading, service, instance)
        except (NotFound, PermissionDenied) as error:
            if service == first:
                raise
            raise Unexplained(str(error)) from None
        sizes.append(sum(resource.ByteSize() for resource in compiled.resources.values()))
        if len(sizes) > PROXIES_MAX or sum(sizes) > CONFIG_BYTES_MAX:
            raise BadRequest(_TOO_LARGE)
        keys.update(compiled.keys)
        return ProxyView(render_metadata(reading, service, compiled), compiled.resources.values())

    load_proxy(first, "")  # load the first proxy here, so that an error stays a 403 or 404, not a 400
    explainer = Explainer(load_proxy, now_unix_s=reading.parts.writer.now_ms() / 1000)
    try:
        document = explainer.explain(source, destination, Request(*request))
    except UsageError as error:
        raise BadRequest(str(error)) from None
    aggregator = reading.parts.server.aggregator
    aggregator.now()  # notices a change of leader
    if aggregator.leads:  # a follower, which answers `?stale`, lacks the reports of most sidecars
        states = sum_states(aggregator.store.gauges.open_counts()[1])
        add_caller_states(document, partial(_caller_states, reading, states, source))
    return read_result(reading.state.read(None, *sorted(keys)), document | {"Steps": build_nodes(document)})


def _caller_states(
    reading: ReadRequest, states: dict[Pair, Callers], source: str, service: str
) -> dict[Pair, dict[str, int]]:
    """Counts for each instance of `service` the sidecars of `source` by the state that they report for it.

    The keys are (node, instance id). No ACL filter is needed, because the explanation lists only the
    instances that the token may read.
    """
    reported = {
        split_instance_key(key)[1:]: callers for (key, name), callers in states.items() if name == service
    }
    registered = {(row.node.name, row.service.id) for row in read_qualified(reading.state, service).rows}
    return {
        instance: count_by_state(reported.get(instance), source) for instance in registered | reported.keys()
    }


def _parse_request(fields: Fields) -> tuple[str, str, tuple[str, str, list[tuple[str, str]], str, int]]:
    source = fields.text("Source")
    destination = fields.text("Destination")
    if not source or not destination:
        raise BadRequest("Source and Destination are required")
    headers = list(fields.text_mapping("Headers").items())
    method = fields.text("Method") or "GET"
    path = fields.text("Path") or "/"
    return source, destination, (method, path, headers, fields.text("Host"), fields.integer("Port"))
