"""`/v1/mesh/unrouted/:service`: the instances to which no route leads now, whatever their own health."""

from collections.abc import Callable, Iterator
from functools import cache, partial
from itertools import takewhile

from weft.answers import config as answers
from weft.protocol.peers import qualified

from ...catalog.health import ServiceEntry, read_connect_nodes, read_service
from ...catalog.state import State
from ...catalog.tables.config_entries import get_config, routing_entries
from ...catalog.tables.services import split_instance_key
from ...config_entries.shadows import is_catch_all
from ...discovery_chain.chain import Chain, ResolverNode, RouterNode, Side, SplitterNode, Target
from ...discovery_chain.compile import compile_chain
from ...discovery_chain.validate import services_routing_to
from ...local_services.sidecar_service import sidecar_id
from ...mesh.endpoints import application_of, subset_filter, subset_of
from ...mesh.exports import sameness_groups
from ...rollouts.way_back.destinations import Destination
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Sees
from ..http.permission import SERVICE_READ
from ..http.respond import Reply
from .common_parameters import SERVICE

ROUTES = Routes("config")
_INSTANCE = parameters.text("instance", "Check only this instance with a sidecar, as `DATACENTER/NODE/ID`.")
_HELD_BACK: dict[Side | None, str] = {
    Side.NEW: "its canary gives it no share yet",
    Side.LOST: "its version has lost a canary",
}


@ROUTES.add(
    "GET /v1/mesh/unrouted/{service}",
    SERVICE_READ,
    list[answers.UnroutedInstance],
    Sees("an instance with `node:read`, and a target with `service:read` on it"),
    SERVICE,
    _INSTANCE,
)
async def list_all(call: Call) -> Reply:
    """List the instances that the routes leave out.

    An instance is listed if no route gives it calls now, or if it gets none of the calls that match no
    special route while some of those find no healthy instance. Its own health does not count.
    """
    service = call.require_name("Missing service name")
    state = call.parts.log.view()
    if key := _INSTANCE.of(call.query):
        _, node, service_id = split_instance_key(key)
        entry = read_service(state, node, sidecar_id(service_id)).rows
        entries = [entry] if entry and entry.service.connects_to == service else []
    else:
        entries = list(read_connect_nodes(state, service).rows)
    reach = Reach(state, service, partial(can_read.mesh_service, call.caller.may))
    visible = call.read_filter.filter(entries, lambda may, entry: can_read.node(may, entry.node))
    return call.json([row for entry in visible if (row := reach.judge(entry))])


class Reach:
    """Where the calls of one service go now. Sentences name only the services that `may_name` allows."""

    def __init__(self, state: State, service: str, may_name: Callable[[str], bool]) -> None:
        self._state = state
        self._service = service
        self._may_name = may_name
        self._chain_of = cache(self._compile)
        self._can_serve = cache(self._has_healthy_instance)
        self._routing_here = cache(lambda: services_routing_to({service}, routing_entries(state)))

    def judge(self, entry: ServiceEntry) -> answers.UnroutedInstance | None:
        application = application_of(self._state, entry.service) or entry.service
        chain = self._chain_of(self._service)
        usual = [_choices(chain, node) for node, has_share in _resolvers(chain, _usual(chain)) if has_share]
        if not application.port or any(self._gets_calls(entry, choices) for choices in usual):
            return None
        unserved = [choices[0] for choices in usual if not any(map(self._serves, choices))]
        names = (_name(target) for target in unserved if self._may_name(_service_of(target)))
        row: answers.UnroutedInstance = {
            "Node": application.node,
            "ID": application.id,
            "Reason": self._reason(entry),
            "Unserved": list(dict.fromkeys(names)),
        }
        return row if row["Reason"] or row["Unserved"] else None

    def _reason(self, entry: ServiceEntry) -> str:
        """Returns why no route of any service gives the instance calls, or ""."""
        reasons = set[str]()
        for chain in map(self._chain_of, self._routing_here()):
            start = chain.nodes[chain.start]
            routes = start.choices if isinstance(start, RouterNode) else ()
            if any(self._has(chain.targets[key], entry) for route in routes for key in route.mirrors):
                return ""
            for node, has_share in _resolvers(chain, chain.start):
                choices = _choices(chain, node)
                if has_share and self._gets_calls(entry, choices):
                    return ""
                otherwise = "it is only a failover" if has_share else "its split has the weight 0"
                own = (target for target in choices if self._has(target, entry))
                reasons.update(_HELD_BACK.get(target.side, otherwise) for target in own)
        return " and ".join(sorted(reasons)) or "no route leads to it"

    def _gets_calls(self, entry: ServiceEntry, choices: list[Target]) -> bool:
        """Whether one of the targets has the instance, and none before that one can serve."""
        before = list(takewhile(lambda target: not self._has(target, entry), choices))
        return len(before) < len(choices) and not any(map(self._serves, before))

    def _has(self, target: Target, entry: ServiceEntry) -> bool:
        return _service_of(target) == self._service and subset_filter(self._state, subset_of(target))(entry)

    def _serves(self, target: Target) -> bool:
        return self._can_serve(Destination(target.leg.service, subset_of(target), target.leg.peer))

    def _has_healthy_instance(self, place: Destination) -> bool:
        """Callers go on using an instance whose agent is lost."""
        return any(row.healthy or row.is_unknown for row in place.endpoints(self._state))

    def _compile(self, service: str) -> Chain:
        state = self._state
        lookup = partial(get_config, state)
        return compile_chain(service, state.datacenter, lookup, groups=sameness_groups(state))


def _usual(chain: Chain) -> str:
    """Returns the node of the calls that match no special route."""
    start = chain.nodes[chain.start]
    if not isinstance(start, RouterNode):
        return chain.start
    return next(choice.next for choice in start.choices if not choice.route or is_catch_all(choice.route))


def _resolvers(chain: Chain, name: str, has_share: bool = True) -> Iterator[tuple[ResolverNode, bool]]:
    """Yields each resolver behind the node `name`, and whether it gets a share of the calls."""
    match chain.nodes[name]:
        case RouterNode(choices=choices):
            for choice in choices:
                yield from _resolvers(chain, choice.next)
                if choice.route and is_catch_all(choice.route):
                    break
        case SplitterNode(shares=shares):
            for share in shares:
                yield from _resolvers(chain, share.next, has_share and bool(share.split.weight))
        case ResolverNode() as node:
            yield node, has_share


def _choices(chain: Chain, node: ResolverNode) -> list[Target]:
    return [chain.targets[key] for key in (node.leg.id, *node.failover)]


def _service_of(target: Target) -> str:
    return qualified(target.leg.service, target.leg.peer)


def _name(target: Target) -> str:
    subset = target.leg.subset
    return f"subset {subset} of {_service_of(target)}" if subset else _service_of(target)
