"""Turns the configuration that a server sent into one that a proxy can obey.

Each bad part fails alone and is reported. Otherwise one team's bad route could block the intentions, roots
and revocations of other teams' proxies.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..kernel.errors import WeftError
from ..kernel.limits import BUNDLE_ROOTS_MAX
from ..protocol.peers import cluster_sni
from ..protocol.ports import without_port
from ..protocol.transparent import LISTENER_HOST, parse_real_address
from . import gateways, trust
from .filters import authorizers_of
from .inbound import check_proxy, has_keys
from .repair_gateways import repair_egress_gateway, repair_ingress, repair_mesh_gateway, repair_sni_routes
from .repair_inbound import repair_filters, repair_intentions, repair_provider
from .repair_outbound import Outbound, Resources
from .report import DENIES, LAST_GOOD, LEFT_OUT, Report, validation_error
from .values import Unusable, require

_SINGLE = frozenset(("proxy", "intentions", "revocations", "egress", *gateways.ROLES))
_NAMED = frozenset(("bundle", "upstream", "target", "endpoints", "addresses", "jwt-provider", "sni-routes"))
NOTHING: Resources = {}

ByKind = dict[str, dict[str, pb.Resource]]
"""Resources by kind, then by the part of their name after "/"."""


class InvalidResource(WeftError):
    """Expected. A proxy cannot serve without this resource, and has no good version of it."""

    def __init__(self, resource: str, why: str) -> None:
        super().__init__(f"resource {resource!r} {why}")


class ValidatedConfig(NamedTuple):
    resources: Resources
    problems: tuple[str, ...]


def validate_config(resources: Resources, last: Resources = NOTHING) -> ValidatedConfig:
    """Validates the resources, repairs or drops the bad ones, and returns them with the problems found.
    `last` is the previous result. Raises InvalidResource if an essential resource has no good version."""
    report = Report()
    sound = {
        name: resource
        for name, resource in resources.items()
        if report.validate(name, LEFT_OUT, _check_kind, name, resource)
    }
    return ValidatedConfig(_Validator(report, group_by_kind(sound), last).resources(), tuple(report.problems))


def group_by_kind(resources: Resources) -> ByKind:
    kinds: ByKind = defaultdict(dict)
    for name, resource in resources.items():
        kind, _, rest = name.partition("/")
        kinds[kind][rest] = resource
    return kinds


def _check_kind(name: str, resource: pb.Resource) -> None:
    kind, slash, rest = name.partition("/")
    is_known = kind in _NAMED and rest if slash else kind in _SINGLE
    require(is_known, "has a kind that this version does not know; upgrade Weft")
    has_body = resource.name == name and resource.WhichOneof("body") == kind.replace("-", "_")
    require(has_body, f"must hold a body of kind {kind!r} under the same name")


class _Validator:
    def __init__(self, report: Report, kinds: ByKind, last: Resources) -> None:
        self._report = report
        self._kinds = kinds
        self._last = last
        self._result: dict[str, pb.Resource] = {}

    def resources(self) -> Resources:
        role = self._gateway_role()
        proxy = self._validate_proxy(is_gateway=bool(role))
        self._validate_trust(proxy.trust_domain)
        providers = self._validate_intentions()
        taken = {f"{proxy.public_address}:{proxy.public_port}", f"{LISTENER_HOST}:{proxy.transparent_port}"}
        outbound = Outbound(self._report, self._last)
        outbound.add_targets(self._kinds["target"], self._kinds["endpoints"])
        authorizers = authorizers_of(self._result["intentions"].intentions)
        for name, resource in self._kinds["upstream"].items():
            is_further_port = name != without_port(name) and without_port(name) in self._kinds["upstream"]
            must_listen = not (role or proxy.transparent_port or name in authorizers or is_further_port)
            outbound.add_upstream(name, resource, taken, must_listen=must_listen)
        self._result |= outbound.result
        self._validate_addresses()
        self._validate_egress(taken)
        if role:
            self._validate_gateway(role, providers, cluster_sni(proxy.trust_domain), taken)
        return self._result

    def _add_repaired(self, resource: pb.Resource, fix: Callable[[pb.Resource], None]) -> pb.Resource:
        repaired = self._result[resource.name] = self._report.repair(resource, fix)
        return repaired

    def _add_standalone(self, resource: pb.Resource, fix: Callable[[pb.Resource], None]) -> pb.Resource:
        """Repairs a resource with `fix`, adds it to the validated configuration, and returns it.

        A resource that is unchanged since the last validation is not checked again. So use this only for a
        resource that depends on no other.
        """
        if resource != self._last.get(resource.name):
            return self._add_repaired(resource, fix)
        self._result[resource.name] = resource
        return resource

    def _fall_back(self, name: str, why: str) -> pb.Resource:
        if name not in self._last:
            raise InvalidResource(name, why)
        self._report.add(name, why, LAST_GOOD)
        self._result[name] = self._last[name]
        return self._last[name]

    def _gateway_role(self) -> str:
        """Returns the kind of resource that makes this proxy a gateway, or "" for a sidecar.

        If there are several such kinds, the first wins and the others are reported.
        """
        role, *others = [kind for kind in gateways.ROLES if self._kinds[kind]] or [""]
        for other in others:
            self._report.add(other, f"contradicts {role!r}: a gateway has one role", LEFT_OUT)
        return role

    def _validate_proxy(self, *, is_gateway: bool) -> pb.Proxy:
        new = self._kinds["proxy"].get("")
        last = self._last.get("proxy", pb.Resource()).proxy
        check = partial(check_proxy, is_gateway=is_gateway)
        why = validation_error(check, new.proxy) if new else "is missing"
        if why or not new:
            return self._fall_back("proxy", why).proxy
        proxy = self._add_repaired(
            new, lambda copy: repair_filters(self._report, "proxy", copy.proxy, last)
        ).proxy
        self._report.problems += proxy.left_out
        return proxy

    def _validate_trust(self, own: str) -> None:
        report = self._report
        bundles = self._kinds["bundle"]

        def repair_roots(copy: pb.Resource) -> None:
            report.drop_invalid(copy.name, copy.bundle.roots_der, trust.check_root, BUNDLE_ROOTS_MAX)

        if own not in bundles:
            self._fall_back(f"bundle/{own}", "is missing: the proxy needs its own trust bundle")
        for at, domain in enumerate(sorted(bundles, key=lambda domain: domain != own), 1):
            name = f"bundle/{domain}"
            bundle = self._add_standalone(bundles[domain], repair_roots).bundle
            why = validation_error(trust.check_bundle, domain, bundle)
            if why and domain == own:
                self._fall_back(name, why)
            elif why or at > trust.BUNDLES_MAX:
                report.add(name, why or f"exceeds the limit of {trust.BUNDLES_MAX} trust domains", LEFT_OUT)
                del self._result[name]
        if resource := self._kinds["revocations"].get(""):
            self._add_standalone(
                resource,
                lambda copy: report.drop_invalid(copy.name, copy.revocations.leaves, trust.check_revocation),
            )
        else:
            self._fall_back("revocations", "is missing")

    def _validate_intentions(self) -> set[str]:
        """Validates JWT providers and intentions. Returns the names of the providers that have keys."""
        report = self._report
        providers = set()
        for name, resource in self._kinds["jwt-provider"].items():
            if has_keys(self._add_standalone(resource, partial(_repair_provider, report, name)).jwt_provider):
                providers.add(name)
        if intentions := self._kinds["intentions"].get(""):
            self._add_repaired(
                intentions, lambda copy: repair_intentions(report, copy.name, copy.intentions, providers)
            )
        else:
            report.add("intentions", "is missing", f"{DENIES} all")
            self._result["intentions"] = pb.Resource(name="intentions", intentions=pb.Intentions())
        return providers

    def _validate_addresses(self) -> None:
        def repair(copy: pb.Resource) -> None:
            self._report.drop_invalid(copy.name, copy.addresses.rows, _check_address)

        for upstream, resource in self._kinds["addresses"].items():
            if f"upstream/{upstream}" in self._result:
                self._add_standalone(resource, repair)

    def _validate_egress(self, taken: set[str]) -> None:
        report = self._report
        resource = self._kinds["egress"].get("")
        if resource is None:
            return
        listener = resource.egress.bind_address, resource.egress.bind_port
        if not listener[1] or report.validate("egress", LEFT_OUT, gateways.check_listener, *listener, taken):
            self._add_standalone(
                resource,
                lambda copy: report.drop_invalid(copy.name, copy.egress.rules, gateways.check_egress_rule),
            )

    def _validate_gateway(self, role: str, providers: set[str], own_suffix: str, taken: set[str]) -> None:
        report = self._report
        resource = self._kinds[role][""]
        if role == "ingress":
            last = self._last.get(role, pb.Resource()).ingress
            upstreams = group_by_kind(self._result)["upstream"]
            self._add_repaired(resource, lambda copy: repair_ingress(report, copy.ingress, last, upstreams))
        elif role == "terminating-gateway":
            self._add_repaired(
                resource, lambda copy: repair_egress_gateway(report, copy.terminating_gateway, providers)
            )
        else:
            self._add_repaired(
                resource, lambda copy: repair_mesh_gateway(report, copy.mesh_gateway, own_suffix, taken)
            )
            for routes in self._kinds["sni-routes"].values():
                self._add_standalone(routes, partial(repair_sni_routes, report, own_suffix))


def _check_address(row: pb.Addresses.Row) -> None:
    try:
        parse_real_address(row.address)
    except ValueError as error:
        raise Unusable(f"address {row.address[:64]!r}: {error}") from None


def _repair_provider(report: Report, name: str, resource: pb.Resource) -> None:
    repair_provider(report, name, resource.jwt_provider)
