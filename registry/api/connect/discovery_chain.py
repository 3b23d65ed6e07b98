"""`/v1/discovery-chain/:service`: the compiled routing graph of a service."""

from functools import partial
from typing import Annotated, TypedDict

from weft.answers import Duration, Json
from weft.answers import config as answers
from weft.answers.marks import MAY_BE_EMPTY
from weft.formats.reader import seconds

from ...catalog.tables.config_entries import get_config, watch_config_entry
from ...config_entries.service_defaults import PROTOCOLS
from ...discovery_chain.compile import compile_chain
from ...discovery_chain.json_view import chain_to_json
from ...intentions.groups import WATCH_GROUPS
from ...mesh.exports import sameness_groups
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NoSuchDatacenter
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.permission import SERVICE_READ

ROUTES = Routes("config")
_SERVICE = parameters.text("service", "The service's name.")
_COMPILE_DC = parameters.text("compile-dc", "This cluster's datacenter.")


class ChainOverrides(TypedDict):
    OverrideProtocol: str
    OverrideConnectTimeout: Annotated[Duration, "At most 1m."]
    OverrideMeshGateway: Annotated[Json, "Ignored."]  # each proxy's own settings choose its gateways


@ROUTES.add("GET /v1/discovery-chain/{service}", SERVICE_READ, answers.DiscoveryChain, _SERVICE, _COMPILE_DC)
def get(reading: ReadRequest) -> ReadResult:
    """Read a service's discovery chain."""
    return _compile(reading)


@ROUTES.add("POST /v1/discovery-chain/{service}", SERVICE_READ, answers.DiscoveryChain, _SERVICE, _COMPILE_DC)
def override(reading: ReadRequest, body: Annotated[ChainOverrides, MAY_BE_EMPTY]) -> ReadResult:
    """Compile a discovery chain with overrides."""
    protocol = body["OverrideProtocol"].lower()
    timeout_s = seconds(body["OverrideConnectTimeout"])
    if protocol not in ("", *PROTOCOLS):
        raise BadRequest(f"OverrideProtocol {protocol[:50]!r}: must be one of {', '.join(PROTOCOLS)}")
    if not 0 <= timeout_s <= 60:
        raise BadRequest("OverrideConnectTimeout: must be from 0s to 1m")
    return _compile(reading, protocol, round(timeout_s * 1000))


def _compile(reading: ReadRequest, protocol: str = "", timeout_ms: int = 0) -> ReadResult:
    """A blocking query watches only the entries in the chain."""
    service = reading.require_name("Missing chain name")
    state = reading.state
    datacenter = _COMPILE_DC.of(reading.query) or reading.parts.datacenter
    if datacenter != reading.parts.datacenter:
        raise NoSuchDatacenter
    lookup = partial(get_config, state)
    chain = compile_chain(service, datacenter, lookup, protocol=protocol, groups=sameness_groups(state))
    keys = [watch_config_entry(*key) for key in sorted(chain.reads)]
    trust_domain = state.cluster.trust_domain if state.cluster else ""
    shown = chain_to_json(chain, trust_domain, connect_timeout_ms=timeout_ms)
    return read_result(state.read(None, WATCH_GROUPS, *keys), answers.DiscoveryChain(Chain=shown))
