"""The facts about the cluster that agents receive: the servers' addresses and the roots to trust."""

from collections.abc import Callable

from weft.pb.agent.v1 import agent_pb2 as pb

from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.last_restore import LAST_RESTORE, lineage_of
from ..catalog.tables.roots import active_root, read_roots
from ..catalog.tables.services import watch_service
from ..identity.enroller import Enrolled
from ..identity.issuer import Leaf
from .servers import AGENT_META, GRPC_META, HTTPS_META, addresses

ADDRESSES_MAX = 16


class ClusterInfo:
    """Describes the cluster to agents. `own` returns this server's agent, gRPC and HTTPS addresses, with ""
    for a disabled listener."""

    def __init__(
        self, view: Callable[[], State], roots_pem: Callable[[], str], own: Callable[[], tuple[str, str, str]]
    ) -> None:
        self._view = view
        self.roots_pem = roots_pem
        self._own = own
        self._addresses: tuple[int, tuple[str, ...]] = (-1, ())

    def to_pb(self) -> pb.Cluster:
        state = self._view()
        _, grpc, https = self._own()
        domain = state.cluster.trust_domain if state.cluster else ""
        return pb.Cluster(
            datacenter=state.datacenter,
            trust_domain=domain,
            roots_der=[row.certificate_der for row in read_roots(state).rows if row.trust_domain == domain],
            registry_ca_pem=self.roots_pem(),
            agent_addresses=self.agent_addresses(),
            grpc_addresses=addresses(state, GRPC_META, grpc)[:ADDRESSES_MAX],
            https_addresses=addresses(state, HTTPS_META, https)[:ADDRESSES_MAX],
        )

    def agent_addresses(self) -> tuple[str, ...]:
        """Returns the addresses at which servers accept agents. The tuple is cached until they change."""
        state = self._view()
        index = state.index_of(watch_service(SERVER_SERVICE))
        if self._addresses[0] != index:
            current = addresses(state, AGENT_META, self._own()[0])[:ADDRESSES_MAX]
            self._addresses = (index, current)
        return self._addresses[1]

    def signing_key_id(self) -> bytes:
        root = active_root(self._view())
        return _parse_colon_hex(root.signing_key_id) if root else b""

    def restored_index(self) -> int:
        row = self._view()[LAST_RESTORE]
        return row.index if row else 0

    def lineage(self) -> pb.Lineage:
        return pb.Lineage(**lineage_of(self._view())._asdict())

    def join_response(self, enrolled: Enrolled) -> pb.JoinResponse:
        return pb.JoinResponse(
            certificate=certificate_to_pb(enrolled.leaf),
            cluster=self.to_pb(),
            acl_accessor_id=enrolled.accessor_id,
            acl_secret=enrolled.acl_secret,
        )


def certificate_to_pb(leaf: Leaf) -> pb.Certificate:
    return pb.Certificate(
        chain_der=leaf.chain_der,
        spiffe_id=leaf.identity.uri,
        not_before_unix_s=int(leaf.issued.not_before.timestamp()),
        not_after_unix_s=int(leaf.issued.not_after.timestamp()),
        signing_key_id=_parse_colon_hex(leaf.signing_key_id),
    )


def _parse_colon_hex(colon_hex: str) -> bytes:
    return bytes.fromhex(colon_hex.replace(":", ""))
