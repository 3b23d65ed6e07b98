"""Translates an Istio VirtualService into a service-router for each host, with splitters and faults."""

import re
from urllib.parse import unquote_plus

from weft.answers import Json

from .. import traffic
from ..envoy_compat import has_path_condition
from ..plan import Key, Level, compact
from ..source import Field
from ..traffic import NO_ROUTE
from .destinations import subset_filter, subset_name
from .external_hosts import ExternalHosts
from .inventory import PARTIAL_NAME, UNKNOWN_HOST, Inventory, Service

MESH = "mesh"  # in a VirtualService's `gateways`, this name stands for all sidecars
RETRY_ON = "connect-failure,refused-stream,unavailable,cancelled"  # Istio's default retry conditions
NO_MATCH = "A request that matches no route gets 503, not 404."
_TESTS = ("Exact", "Prefix", "Regex")
_EVERYTHING: tuple[Json, ...] = ({}, {"PathPrefix": "/"})


def gateway_names(mesh: Inventory, names: Field, resource: Field) -> list[str]:
    parts = (text.rpartition("/") for text in names.texts())
    return [
        name if name == MESH else mesh.qualified_name(name, own or mesh.namespace(resource))
        for own, _, name in parts
    ]


class Router:
    """Translates one VirtualService into the service-router `name`, for sidecars or for one gateway."""

    def __init__(
        self,
        mesh: Inventory,
        outside: ExternalHosts,
        resource: Field,
        name: str,
        gateway: str,
        port: int,
        port_name: str = "",
    ) -> None:
        self._port_name = port_name  # "" for the default port
        self._mesh = mesh
        self._plan = mesh.plan
        self._outside = outside
        self._resource = resource
        self._name = name
        self._gateway = gateway
        self._port = port

    def add_http_routes(self) -> None:
        plan = self._plan
        for route in self._resource["spec"]["http"]:
            route.skip("name")
            matches = [
                http for match in route["match"] if (http := self._http_match(match, route)) is not None
            ]
            if route["match"] and not matches:
                continue
            self._mesh.used_routes.add(route)
            routes = plan.entry("service-router", self._name, self._resource).setdefault("Routes", [])
            to = self._translate_destination(route, f"{self._name}.r{len(routes) + 1}")
            if self._gateway == MESH and route["directResponse"] and any(map(has_path_condition, matches)):
                text = "A path with `..` gets past this route. Deny the path with an intention."
                plan.note(Level.WIDER, route, text)
            for match in matches or [{}]:
                own = to | self._rewrite(route["rewrite"]["uri"], match)
                added = {"Match": {"HTTP": match} if match else None, "Destination": own}
                traffic.add_route(plan, self._name, self._port_name, added, self._resource)
                if not self._port_name:  # a fault holds for all ports
                    self._add_fault(route, match)

    def add_tcp_route(self) -> bool:
        """Adds the first TCP route that applies. Returns False if there is none."""
        for route in self._resource["spec"]["tcp"]:
            if not route["match"] or any(self._http_match(match, route) == {} for match in route["match"]):
                targets = [
                    (weighted["weight"].integer(), self._target(weighted["destination"]))
                    for weighted in route["route"]
                ]
                traffic.route_tcp(self._plan, self._name, targets, route["route"], self._port_name)
                self._mesh.used_routes.add(route)
                return True
        return False

    def _http_match(self, match: Field, route: Field) -> Json | None:
        """Translates an Istio match condition into a service-router's HTTP match. Returns None if it is for
        another gateway or port, or if Weft cannot express it."""
        match.skip("name")
        http: Json = {f"Path{test}": match["uri"][test].text() for test in _TESTS}
        http["CaseInsensitive"] = match["ignoreUriCase"].flag() and bool(
            http["PathExact"] or http["PathPrefix"]
        )
        http["Methods"] = [method.text() for method in [match["method"]["exact"]] if method]
        headers = match["headers"].pairs() + [
            ("host", authority) for authority in [match["authority"]] if authority
        ]
        http["Header"] = [_condition(name, test) for name, test in headers if not name.startswith("@")]
        http["QueryParam"] = [
            _query_condition(_condition(name, test)) for name, test in match["queryParams"].pairs()
        ]
        gateways = gateway_names(self._mesh, match["gateways"], self._resource)
        port = match["port"].integer()
        if gateways and self._gateway not in gateways:
            return None
        if port and self._port and port != self._port:
            own = self._mesh.services.get(self._name)
            if self._gateway == MESH and not (
                own and port in (service.port for service in (own, *own.others))
            ):
                self._plan.note(Level.DROPPED, match, f"The service has no port {port} in Weft.")
            return None
        # Drop a match on a lower-case method. Istio never matches `get` to GET, but Weft would.
        if any(method != method.upper() for method in http["Methods"]):
            self._plan.note(Level.DROPPED, match, "A lower-case method matches no usual request.")
            return None
        if unsupported := next(match.unread_fields(), None):
            text = f"Weft cannot match on {unsupported.path}. Later routes get these requests."
            is_guard = not route["route"] or route["fault"]["abort"]
            self._plan.note(Level.WIDER if is_guard else Level.DROPPED, match, text)
            return None
        if port and not self._port:
            self._plan.note(Level.CHANGED, match["port"], "The plan assumes the service has only this port.")
        return dict(compact(http))

    def _translate_destination(self, route: Field, splitter: str) -> Json:
        plan = self._plan
        if not route["route"]:
            text = (
                "A redirect, directResponse or delegate is not translated, so these requests get 503. "
                "At an ingress gateway, write an http-route rule with RequestRedirect or DirectResponse."
            )
            plan.drop(route, text)
            return {"Service": NO_ROUTE}
        targets = [
            (
                weighted["weight"].integer(),
                self._target(weighted["destination"]) | _header_edits(weighted["headers"]),
            )
            for weighted in route["route"]
        ]
        to = traffic.destination(plan, splitter, targets, route["route"])
        for side, edits in _header_edits(route["headers"]).items():
            for verb, values in edits.items():
                inner = to.setdefault(side, {}).get(verb)
                to[side][verb] = values + (inner or []) if verb == "Remove" else values | (inner or {})
        if to["Service"] == self._name:
            del to["Service"]
        share = route["mirrorPercentage"]["value"] or route["mirrorPercent"]
        mirrors = [
            (route["mirror"], share),
            *((mirror["destination"], mirror["percentage"]["value"]) for mirror in route["mirrors"]),
        ]
        copies = [
            traffic.without_port(self._target(mirror)) | {"Percent": percent.number(100)}
            for mirror, percent in mirrors
            if mirror
        ]
        text = "It is not translated. Answer CORS in the application, or in the Filters of an http-route."
        plan.drop(route["corsPolicy"], text)
        text = "Only gateways rewrite the Host header. At an ingress gateway, set URLRewrite.Hostname."
        plan.drop(route["rewrite"]["authority"], text)
        plan.drop(route["rewrite"]["uriRegexRewrite"], "A route can only replace a prefix.", Level.WIDER)
        to |= {
            "RequestTimeout": route["timeout"].text(),
            "Mirrors": [copy for copy in copies if copy["Percent"]],
        }
        to |= _retry_policy(route["retries"])
        callees = (self._mesh.services.get(target["Service"]) for _, target in targets)
        if (
            route["retries"]
            and "NumRetries" in to
            and not any(callee and callee.has_retry_limit for callee in callees)
        ):
            to["RetryBudget"] = dict(traffic.NO_RETRY_BUDGET)
        return to

    def _target(self, destination: Field) -> Json:
        host, port = destination["host"].required(), destination["port"]["number"].integer()
        if self._mesh.is_partial_name(host):
            self._plan.drop(destination, PARTIAL_NAME)
            return {"Service": NO_ROUTE}
        if host in self._outside:
            service = self._outside.service(host, port)
        else:
            service = self._mesh.service(host, self._resource)
        if "egressgateway" in host:
            text = "Weft does not route at an egress gateway, so these calls fail. Route to the outside host."
            self._plan.note(Level.DROPPED, destination, text)
        elif not service.is_declared and not service.workloads:
            if "." in host and service.name == host:
                self._plan.note(Level.DROPPED, destination["host"], UNKNOWN_HOST)
            else:
                text = f"The input lacks {service.name}. Register it."
                self._plan.note(Level.TODO, destination["host"], text)
        called = next((other for other in service.others if other.port == (port or self._port)), service)
        if port and called.port and port != called.port:
            text = f"The service has no port {port} in Weft. These calls fail."
            self._plan.drop(destination, text)
            return {"Service": NO_ROUTE}
        is_named = called is not service or (service.others and self._port_name)
        return self._resolve_subset(service, destination) | ({"Port": called.weft_port} if is_named else {})

    def _resolve_subset(self, service: Service, destination: Field) -> Json:
        if not (name := destination["subset"].text()):
            return {"Service": service.name}
        subsets = self._plan.entry("service-resolver", service.name, destination).setdefault("Subsets", {})
        if subset_name(name) not in subsets:
            subsets[subset_name(name)] = subset_filter({"version": name})
            text = "No DestinationRule in the input defines it. The plan selects by the label `version`."
            self._plan.note(Level.CHANGED, destination["subset"], text)
        return {"Service": service.name, "ServiceSubset": subset_name(name)}

    def _rewrite(self, uri: Field, match: Json) -> Json:
        if "PathRegex" in match:
            self._plan.drop(uri, "A route can only replace a prefix.", Level.WIDER)
            return {}
        if uri and "PathExact" not in match:
            match.setdefault("PathPrefix", "/")
        return {"PrefixRewrite": uri.text()}

    def _add_fault(self, route: Field, match: Json) -> None:
        plan = self._plan
        fault = route["fault"]
        until = self._mesh.options.faults_until
        if not fault:
            return
        abort = fault["abort"]
        delay = fault["delay"]
        if 400 < abort["httpStatus"].integer() <= 405:
            plan.note(Level.WIDER, abort, "A fault expires, so it cannot guard a path. Write an intention.")
        if not until:
            plan.drop(fault, "A fault needs an end time. Give --faults-until, or use `weft chaos`.")
            return
        plan.note(Level.CHANGED, fault, "The callee injects it, even if an earlier route took the request.")
        effects: list[tuple[Field, Json]] = [
            (abort, {"Abort": {"HTTPStatus": abort["httpStatus"].integer(503)}}),
            (delay, {"Delay": {"Fixed": delay["fixedDelay"].text()}}),
        ]
        sources = [] if self._gateway == MESH else [self._mesh.gateways[self._gateway]]
        scope = compact({"HTTP": match, "Sources": sources}) or None
        for service in sorted(
            {self._target(weighted["destination"])["Service"] for weighted in route["route"]}
        ):
            for origin, effect in effects:
                if percent := (origin["percentage"]["value"] or origin["percent"]).number():
                    faults = plan.entry("service-faults", service, fault).setdefault("Faults", [])
                    name = f"istio-{len(faults) + 1}"
                    added = {"Name": name, "Match": scope, "Percent": percent, "EndsAt": until, **effect}
                    faults.append(added)


def add_catch_all(mesh: Inventory, name: str, origin: Field) -> None:
    """Adds a final route that fails unmatched requests, as Istio does. Weft would otherwise forward them."""
    routes = mesh.plan.entry("service-router", name, origin).setdefault("Routes", [])
    if not any(map(_is_catch_all, routes)):
        routes.append({"Match": None, "Destination": {"Service": NO_ROUTE}})
        mesh.plan.note(Level.CHANGED, origin, NO_MATCH)


def lacks_catch_all(mesh: Inventory, name: str) -> bool:
    return not any(map(_is_catch_all, mesh.plan.items[Key("service-router", name)]["Routes"]))


def route_count(mesh: Inventory, name: str) -> int:
    return len(mesh.plan.items.get(Key("service-router", name), {}).get("Routes", ()))


def merge_routes(mesh: Inventory, name: str, start: int) -> None:
    """Merges the routes added from index `start` into the router, and moves catch-all routes to the end.
    Istio does the same if several VirtualServices share a gateway's host."""
    routes = mesh.plan.items[Key("service-router", name)]["Routes"]
    end = next((at for at in range(start, len(routes)) if _is_catch_all(routes[at])), len(routes))
    routes[:] = sorted(routes[: end + 1], key=_is_catch_all)  # new routes after the catch-all are unreachable


def _is_catch_all(route: Json) -> bool:
    return (route["Match"] or {}).get("HTTP", {}) in _EVERYTHING


def _condition(name: str, test: Field) -> Json:
    tests = {kind: test[kind].text() for kind in _TESTS if test[kind]}
    if test["exact"].value == "":
        tests = {"Regex": "^$"}
    return {"Name": name.replace(":authority", "host"), **(tests or {"Present": True})}


def _query_condition(condition: Json) -> Json:
    if "Prefix" in condition:
        condition["Regex"] = re.escape(unquote_plus(condition.pop("Prefix"))) + ".*"
    return condition


def _header_edits(headers: Field) -> Json:
    by_side = {}
    for side in ("Request", "Response"):
        operations = headers[side]
        edits = {
            "Set": operations["set"].text_map(),
            "Add": operations["add"].text_map(),
            "Remove": operations["remove"].texts(),
        }
        if any(edits.values()):
            by_side[f"{side}Headers"] = edits
    return by_side


def _retry_policy(retries: Field) -> Json:
    words = [word.strip() for word in retries["retryOn"].text(RETRY_ON).split(",")]
    codes = [word for word in words if re.fullmatch("[0-9]{3}", word)]
    policy = {
        "NumRetries": retries["attempts"].integer(0 if retries else 2),
        "RetryOn": [word for word in words if word not in (*codes, "retriable-status-codes", "")],
        "RetryOnStatusCodes": list(map(int, codes)),
        "PerTryTimeout": retries["perTryTimeout"].text(),
        "RetryBackoff": compact({"Base": retries["backoff"].text()}) or None,
    }
    return policy if policy["NumRetries"] else {}
