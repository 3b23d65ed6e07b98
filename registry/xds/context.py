"""One compilation: the proxy's mesh configuration, its data plane, and what that plane cannot do."""

from collections.abc import Iterable
from copy import copy

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.data_planes import Gap, Plane
from weft.proxy_rules.ports import intentions_for_port, proxy_for_port

from .planes import UnsupportedProxy

_GATEWAYS = ("mesh_gateway", "terminating_gateway", "ingress")

_LIMITS = "LocalRequestTimeoutMs", "MaxInboundConnections", "MaxInboundRequests", "RateLimits"


class Context:
    """The state of one xDS compilation: a proxy's mesh resources by kind, and its unsupported settings.

    Raises UnsupportedProxy for a gateway.
    """

    def __init__(self, view: Iterable[pb.Resource], plane: Plane, leaf_secret: str) -> None:
        resources = {resource.name: resource for resource in sorted(view, key=lambda resource: resource.name)}

        def of_kind(*kinds: str) -> list[pb.Resource]:
            return [resource for resource in resources.values() if resource.WhichOneof("body") in kinds]

        self.plane = plane
        self.leaf_secret = leaf_secret  # for calls to other services
        self.is_envoy = plane is Plane.ENVOY
        self.proxy = resources["proxy"].proxy
        if of_kind(*_GATEWAYS):
            raise UnsupportedProxy(
                f"{self.proxy.service_id} is a gateway, and xDS serves only sidecars; run `weft gateway`"
            )
        self.intentions = resources.get("intentions", pb.Resource()).intentions
        self.revocations = resources.get("revocations", pb.Resource()).revocations
        self.egress = resources.get("egress", pb.Resource()).egress
        self.bundles = {resource.bundle.trust_domain: resource.bundle for resource in of_kind("bundle")}
        self.providers = {
            resource.jwt_provider.name: resource.jwt_provider for resource in of_kind("jwt_provider")
        }
        self.upstreams = {
            resource.name.removeprefix("upstream/"): resource.upstream for resource in of_kind("upstream")
        }
        self.targets = {resource.target.id: resource.target for resource in of_kind("target")}
        self.endpoints = {
            resource.name.removeprefix("endpoints/"): resource.endpoints for resource in of_kind("endpoints")
        }
        self._gaps: set[Gap] = set()
        self.port = ""  # the port that `proxy` and `intentions` describe; "" is the default port

    def port_contexts(self) -> list[Context]:
        """Returns this context, for calls that name no port, and a copy for each named port.

        All share one record of unsupported settings. The default port is served both with and without its
        name, so that open connections keep their port when the default moves.
        """
        contexts = [self]
        for port in self.proxy.ports:
            contexts.append(own := copy(self))
            own.port = port.name
            own.proxy = proxy_for_port(self.proxy, port)
            own.intentions = intentions_for_port(self.intentions, port.name)
        return contexts

    @property
    def gaps(self) -> tuple[Gap, ...]:
        return tuple(sorted(self._gaps, key=lambda gap: (not gap.denies, gap)))

    def add_gap(
        self, subject: str, predicate: str, *, denies: bool = False, limits: tuple[str, ...] = ()
    ) -> None:
        """Records an unsupported setting. `predicate` completes a sentence that begins "Envoy" or "gRPC"."""
        self._gaps.add(Gap(subject, f"{'Envoy' if self.is_envoy else 'gRPC'} {predicate}", denies, limits))

    def warn_ignored(self, subject: str, **settings: object) -> None:
        """Warns of each setting whose value is truthy. Each keyword is a field name of config entries."""
        if used := [key for key, value in settings.items() if value]:
            limits = tuple(key for key in used if key in _LIMITS)
            self.add_gap(subject, f"ignores {', '.join(used)}", limits=limits)
