"""Repairs upstreams and targets. A bad resource falls back to its last good version, or is left out."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from weft.pb.mesh.v1 import mesh_pb2 as pb

from . import targets, values
from .inbound import check_peer_check
from .report import DENIES, LAST_GOOD, LEFT_OUT, Report, validation_error
from .routes import ALL, check_route, targets_of
from .values import Unusable, require

Resources = Mapping[str, pb.Resource]
_IDENTITY = ("id", "service", "subset", "datacenter", "trust_domain", "spiffe_id", "peer")


class Outbound:
    """Validates targets, then upstreams, into `result`. Unchanged resources skip most checks."""

    def __init__(self, report: Report, last: Resources) -> None:
        self.result: dict[str, pb.Resource] = {}
        self._report = report
        self._last = last

    def add_targets(self, resources: Resources, endpoints: Resources) -> None:
        """Validates and adds the targets with their endpoints. Both mappings are keyed by target id."""
        for name, resource in resources.items():
            self._add_target(name, resource, endpoints.get(name))
        for name in endpoints.keys() - resources.keys():
            self._report.add(f"endpoints/{name}", f"'target/{name}' is missing", LEFT_OUT)
        for name, resource in list(self.result.items()):
            if not all(map(self._has_target, resource.target.failover)):
                self.result[name] = self._report.repair(resource, self._repair_failover)

    def _add_target(self, name: str, resource: pb.Resource, endpoints: pb.Resource | None) -> None:
        report = self._report
        where = f"target/{name}"
        listed = f"endpoints/{name}"
        last = self._last.get(where)
        if endpoints is None:
            report.add(where, f"{listed!r} is missing", "has no instances")
            endpoints = pb.Resource(name=listed, endpoints=pb.Endpoints())
        elif endpoints != self._last.get(listed):
            before = self._last.get(listed, pb.Resource()).endpoints
            valid = () if before.gateways else before.endpoints
            endpoints = report.repair(
                endpoints, lambda copy: repair_endpoints(report, listed, copy.endpoints, valid)
            )
        elif resource == last:
            self.result |= {where: resource, listed: endpoints}
            return
        outcome = LAST_GOOD if last else LEFT_OUT
        if report.validate(
            where, outcome, targets.check_identity, name, resource.target, endpoints.endpoints
        ):
            self.result |= {where: report.repair(resource, self._repair_settings), listed: endpoints}
        elif last:
            self.result |= {where: last, listed: self._last[listed]}

    def _repair_settings(self, resource: pb.Resource) -> None:
        target = resource.target
        last = self._last.get(resource.name)
        outcome = LAST_GOOD if last else "has default settings"
        if not self._report.validate(resource.name, outcome, targets.check_settings, target):
            identity = pb.Target(**{field: getattr(target, field) for field in _IDENTITY})
            target.CopyFrom(last.target if last else identity)
            for field in _IDENTITY:
                setattr(target, field, getattr(identity, field))

    def _repair_failover(self, resource: pb.Resource) -> None:
        where = f"{resource.name}: failover"
        self._report.drop_invalid(where, resource.target.failover, self._require_targets)

    def _has_target(self, target_id: str) -> bool:
        return f"target/{target_id}" in self.result

    def _require_targets(self, *target_ids: str) -> None:
        for target_id in target_ids:
            if not self._has_target(target_id):
                raise Unusable(f"'target/{target_id[:200]}' is missing")

    def _restore_targets(self, *target_ids: str) -> None:
        """Copies missing targets from the previous configuration, for a route that reverts to it."""
        waiting = list(target_ids)
        while waiting:
            if not self._has_target(target_id := waiting.pop()):
                self.result |= {
                    name: self._last[name] for name in (f"target/{target_id}", f"endpoints/{target_id}")
                }
                waiting += self._last[f"target/{target_id}"].target.failover

    def add_upstream(self, name: str, resource: pb.Resource, taken: set[str], *, must_listen: bool) -> None:
        """Validates and adds an upstream. `taken` collects the listener addresses that are in use."""
        report = self._report
        where = resource.name
        last = self._last.get(resource.name)
        check = partial(self._check_upstream, name, taken, must_listen)
        if why := validation_error(check, resource.upstream):
            if not last or validation_error(_check_address_free, last.upstream, taken):
                report.add(where, why, LEFT_OUT)
                return
            report.add(where, why, LAST_GOOD)
            resource = last
            self._restore_targets(*_target_ids(last.upstream))
        elif resource != last or not all(map(self._has_target, _target_ids(resource.upstream))):
            resource = report.repair(resource, self._repair_routes)
        taken.add(_listen_address(resource.upstream))
        self.result[where] = resource

    def _check_upstream(self, name: str, taken: set[str], must_listen: bool, upstream: pb.Upstream) -> None:
        targets.check_upstream(name, upstream, must_listen=must_listen)
        _check_address_free(upstream, taken)
        self._require_targets(upstream.default_target)
        require(upstream.routes, "has no routes")

    def _repair_routes(self, resource: pb.Resource) -> None:
        upstream = resource.upstream
        last = self._last.get(resource.name, pb.Resource()).upstream
        routes = []
        for at, route in enumerate(upstream.routes, 1):
            where = f"{resource.name}: route {route.name[:80]!r}"
            why = validation_error(check_route, route)
            why = why or validation_error(self._require_targets, *targets_of(route))
            if not why:
                routes.append(route)
            elif good := last_good_route(route, last.routes, upstream.routes):
                self._report.add(where, why, LAST_GOOD)
                self._restore_targets(*targets_of(good))
                routes.append(good)
            elif at == len(upstream.routes):
                self._report.add(where, why, f"leads to {upstream.default_target} with default settings")
                split = pb.Split(weight=ALL, target=upstream.default_target)
                routes.append(pb.Route(name="default", splits=[split]))
            else:
                self._report.add(where, why, LEFT_OUT)
        upstream.ClearField("routes")
        upstream.routes.extend(routes)
        for check in upstream.peer_checks:
            if not self._report.validate(f"{resource.name}: permissions", DENIES, check_peer_check, check):
                check.rule.ClearField("permissions")
                check.ClearField("normalization")


def last_good_route(bad: pb.Route, old: Sequence[pb.Route], new: Sequence[pb.Route]) -> pb.Route | None:
    """Returns the previous version of a bad route: the old route with the same match, else the same name.
    Names are less reliable, because they are positions in the list and may have shifted."""
    if same := next((route for route in old if route.match == bad.match), None):
        return same
    named = next((route for route in old if route.name == bad.name), None)
    return named if named and all(route.match != named.match for route in new) else None


def repair_endpoints(
    report: Report, where: str, endpoints: pb.Endpoints, valid: Iterable[pb.Endpoint] = ()
) -> None:
    """Drops invalid or duplicate endpoints and invalid gateways from `endpoints`, and reports them.

    If the endpoints are behind gateways and no gateway remains, all are dropped. `valid` holds endpoints that
    have passed validation before, and need not be checked again.
    """
    keys: set[str] = set()
    behind_gateways = bool(endpoints.gateways)
    checked = set() if behind_gateways else {endpoint.SerializeToString() for endpoint in valid}

    def check(endpoint: pb.Endpoint) -> None:
        if endpoint.SerializeToString() not in checked:
            targets.check_endpoint(endpoint, behind_gateways=behind_gateways)
        require(endpoint.instance_key not in keys, "names one instance twice")
        keys.add(endpoint.instance_key)

    report.drop_invalid(where, endpoints.endpoints, check, targets.ENDPOINTS_MAX)
    report.drop_invalid(f"{where}: gateways", endpoints.gateways, targets.check_address, targets.GATEWAYS_MAX)
    if behind_gateways and not endpoints.gateways:  # a call that must pass a gateway never goes directly
        endpoints.ClearField("endpoints")
    if endpoints.target_sni and not (
        endpoints.gateways and report.validate(where, LEFT_OUT, values.check_sni, endpoints.target_sni)
    ):
        endpoints.target_sni = ""
        endpoints.is_stale = False


def _target_ids(upstream: pb.Upstream) -> list[str]:
    return [
        upstream.default_target,
        *(target_id for route in upstream.routes for target_id in targets_of(route)),
    ]


def _listen_address(upstream: pb.Upstream) -> str:
    return upstream.bind_socket_path or (
        f"{upstream.bind_address}:{upstream.bind_port}" if upstream.bind_port else ""
    )


def _check_address_free(upstream: pb.Upstream, taken: set[str]) -> None:
    address = _listen_address(upstream)
    require(not address or address not in taken, f"listens on {address}, as another listener does")
