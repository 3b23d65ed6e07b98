"""`/v1/discovery-chain/:service`: the compiled routing graph of a service."""

from dataclasses import dataclass
from functools import partial

from weft.answers import config as answers

from ...catalog.tables.config_entries import get_config, watch_config_entry
from ...config_entries.service_defaults import PROTOCOLS
from ...discovery_chain.compile import compile_chain
from ...discovery_chain.json_view import chain_to_json
from ...intentions.groups import WATCH_GROUPS
from ...local_services.fields import Fields, decode_object, read_strict
from ...mesh.exports import sameness_groups
from ..http.errors import BadRequest, NoSuchDatacenter
from ..http.handling import ReadRequest, ReadResult, read_result


@dataclass(frozen=True, slots=True)
class Overrides:
    """Settings of a caller's upstream that override the config entries."""

    protocol: str = ""
    connect_timeout_s: float = 0.0


def get(reading: ReadRequest) -> ReadResult:
    """Returns a service's discovery chain. A blocking query watches only the entries in that chain."""
    service = reading.require_name("Missing chain name")
    state = reading.state
    datacenter = reading.query.text("compile-dc") or reading.parts.datacenter
    if datacenter != reading.parts.datacenter:
        raise NoSuchDatacenter
    overrides = (
        read_strict(decode_object(reading.body), "", _parse_overrides) if reading.body else Overrides()
    )
    lookup = partial(get_config, state)
    chain = compile_chain(
        service, datacenter, lookup, protocol=overrides.protocol, groups=sameness_groups(state)
    )
    keys = [watch_config_entry(*key) for key in sorted(chain.reads)]
    trust_domain = state.cluster.trust_domain if state.cluster else ""
    timeout_ms = round(overrides.connect_timeout_s * 1000)
    shown = chain_to_json(chain, trust_domain, connect_timeout_ms=timeout_ms)
    return read_result(state.read(None, WATCH_GROUPS, *keys), answers.DiscoveryChain(Chain=shown))


def _parse_overrides(fields: Fields) -> Overrides:
    fields.mapping("OverrideMeshGateway")  # ignored: each proxy's own settings choose its gateways
    protocol = fields.text("OverrideProtocol").lower()
    overrides = Overrides(protocol, fields.duration_s("OverrideConnectTimeout"))
    if overrides.protocol not in ("", *PROTOCOLS):
        raise BadRequest(
            f"OverrideProtocol {overrides.protocol[:50]!r}: must be one of {', '.join(PROTOCOLS)}"
        )
    if not 0 <= overrides.connect_timeout_s <= 60:
        raise BadRequest("OverrideConnectTimeout: must be from 0s to 1m")
    return overrides
