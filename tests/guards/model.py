"""Who may reach what, as the manual says it. This imports nothing of Weft.

The teams blog and orders each have the ports http and admin. The authoriser admits a request with a cookie,
and makes that its X-User. Every visitor of a gateway also claims `X-User: admin` itself. In a
`Forgery`, the caller claims to be billing, and sends `X-User: root`. The caller
`PLAINTEXT` has no sidecar, and dials the address that the catalog gives out.
"""

from itertools import product
from typing import NamedTuple

PLACES = ("blog", "blog:admin", "orders", "orders:admin")
PLAINTEXT = "(plaintext)"
GATEWAY_OF = {"plain": "edge", "strict": "edge", "simple": "lobby"}  # by listener


class Visit(NamedTuple):
    listener: str
    path: str
    has_jwt: bool
    cookie: str


class Call(NamedTuple):
    caller: str
    place: str
    has_jwt: bool
    cookie: str


class Forgery(NamedTuple):
    call: Call
    way: str  # the upstream names the "service" or one "instance", or has its own protocol: "tcp" or "http"


class Received(NamedTuple):
    """What the application reads in x-forwarded-client-cert and X-User."""

    caller: str
    user: str


FORGED = Received("billing", "root")
WAYS = ("service", "instance", "tcp", "http")
OLD = "/old/"  # a rule for this prefix rewrites it to "/"
PATHS = "/", "/admin/a", "/Admin/a", "/door/a", "/old/Admin/a"
VISITS = [Visit(*fields) for fields in product(GATEWAY_OF, PATHS, (False, True), ("", "guest", "admin"))]
CALLS = [
    Call(*it) for it in product(("web", "web@west", "edge", "lobby"), PLACES, (False, True), ("", "guest"))
]
PLAINTEXT_CALLS = [Call(PLAINTEXT, *it) for it in product(PLACES, (False, True), ("", "guest"))]
FORGERIES = [
    Forgery(call, way)
    for call, way in product(CALLS, WAYS)
    if call.caller == "web" or (call.caller, way) == ("web@west", "tcp")
]


class Rule(NamedTuple):
    listener: str
    name: tuple
    prefix: str
    for_admin: bool
    place: str
    needs: frozenset


def service_of(place):
    return place.partition(":")[0]


def place_of(name, port):
    return f"{name}:admin" if port == "admin" else name


class Model:
    def __init__(self, entries):
        self.entries = entries
        self.rules = sorted(self._rules(), key=lambda it: (-len(it.prefix), not it.for_admin))

    def entry(self, kind, name):
        return self.entries.get((kind, name), {})

    def admits(self, call):
        (name, _, peer), (service, _, port) = call.caller.partition("@"), call.place.partition(":")
        exported = [it["Name"] for it in self.entry("exported-services", "default").get("Services", ())]
        entries = [self.entry("service-intentions", it) for it in (service, "*")]
        sources = (
            it
            for entry in entries
            for who in (name, "*")
            for it in entry.get("Sources", ())
            if (it["Name"], it.get("Peer", "")) == (who, peer)
        )
        default = "allow" if self.entry("default-intention", "*") and not peer else "deny"
        source = next(sources, {"Action": default})
        by_port = (
            it["Action"] for it in source.get("Permissions", ()) if it["Port"] in (port or "http", "*")
        )
        is_allowed = next(by_port, source.get("Action")) == "allow"
        if call.caller == PLAINTEXT:
            is_allowed = self.entry("service-defaults", service).get("MutualTLSMode") == "permissive"
        return bool(
            is_allowed
            and (not peer or service in exported)
            and (call.has_jwt or not any("JWT" in it for it in entries))
            and (call.cookie or not self._asks_authorizer(call.place))
        )

    def receives(self, forgery):
        """What the application gets, or None."""
        call, service = forgery.call, service_of(forgery.call.place)
        declared, is_asked = self._protocol(call.place), self._asks_authorizer(call.place)
        chosen = declared if forgery.way in ("service", "instance") else forgery.way
        needs_jwt = any("JWT" in self.entry("service-intentions", it) for it in (service, "*"))
        if not self.admits(call) or (chosen == "tcp" and (declared == "http" or is_asked or needs_jwt)):
            return None
        if chosen == declared == "tcp":
            return FORGED
        is_vouched = any(self._asks_authorizer(it) for it in PLACES if service_of(it) == service)
        caller = "" if call.caller == PLAINTEXT else call.caller.partition("@")[0]
        return Received(caller, call.cookie if is_asked else "" if is_vouched else "root")

    def _port_settings(self, place):
        service, _, port = place.partition(":")
        defaults = self.entry("service-defaults", service)
        return defaults, next((it for it in defaults.get("Ports", ()) if it["Name"] == port), {})

    def _asks_authorizer(self, place):
        defaults, own = self._port_settings(place)
        return "Service" in own.get("ExtAuthz", defaults.get("ExtAuthz", ()))

    def _protocol(self, place):
        defaults, own = self._port_settings(place)
        return (own if ":" in place else defaults).get("Protocol", "")

    def forwards(self, visit):
        """The place to which the gateway sends the request, or None."""
        site = [it for it in self.rules if it.listener == visit.listener]
        gateway = [it for it in self.rules if GATEWAY_OF[it.listener] == GATEWAY_OF[visit.listener]]
        trusting = {to for it in gateway if "cookie" in it.needs for to in self._reach(it.place)}
        user = "" if any(self._reach(it.place) & trusting for it in site) else "admin"
        has = {
            "jwt": visit.has_jwt,
            "cookie": visit.cookie,
            "certificate": self._asks_certificate(visit.listener),
        }
        for is_checked in (False, True):
            fitting = [it for it in site if visit.path.startswith(it.prefix)]
            rules = [it for it in fitting if user == "admin" or not it.for_admin]
            rules += [it for it in fitting if "cookie" in it.needs and not is_checked]
            if not rules:
                return None
            rule = rules[0]
            alike = (
                it
                for it in site[: site.index(rule)]
                if not it.for_admin and visit.path.lower().startswith(it.prefix)
            )
            place = self._routed(rule.place, visit.path, user)
            needs = rule.needs.union(*(it.needs for it in alike), self._inherited(gateway, rule, place))
            if rule.prefix == OLD:
                needs |= self._behind_rewrite(gateway, rule, visit.path.replace(OLD, "/"), user)
            if not all(map(has.get, needs)):
                return None
            if "cookie" not in needs:
                break
            user = visit.cookie
        return place

    def _behind_rewrite(self, gateway, rule, path, user):
        """What a visitor needs who asks this place for the new path, here or else at another listener."""
        doors = [
            door for door in gateway if door.place == rule.place and path.lower().startswith(door.prefix)
        ]
        needs = set()
        waiting = set()
        for door in (door for door in doors if door.listener == rule.listener):
            if user == "admin" or not door.for_admin:
                needs |= door.needs
                if path.startswith(door.prefix):
                    return needs
            elif "cookie" in door.needs:
                waiting |= door.needs
        for door in (door for door in doors if door.listener != rule.listener and door.prefix != "/"):
            needs |= door.needs | ({"certificate"} if self._asks_certificate(door.listener) else set())
        return needs | waiting

    def has_open_rule(self, visit, place):
        """Whether only the visitor's X-User stands between it and a rule without guards."""
        fitting = [
            it for it in self.rules if it.listener == visit.listener and visit.path.startswith(it.prefix)
        ]
        rivals = [it for it in fitting if it.prefix == fitting[0].prefix]
        return len(rivals) > 1 and any(it.place == place and not it.needs for it in rivals)

    def _inherited(self, gateway, rule, place):
        """A route that leaves its place has the guards of all others who lead there, and no unnamed port."""
        named, service = {it.place for it in gateway}, service_of(place)
        is_foreign = service != service_of(rule.place)
        if is_foreign and place not in named and (place != service or service in map(service_of, named)):
            yield "never"
        for it in (it for it in gateway if it.place != rule.place and service in self._reach(it.place)):
            if place != rule.place:
                yield from it.needs
                if all(self._asks_certificate(own.listener) for own in gateway if own.name == it.name):
                    yield "certificate"

    def _asks_certificate(self, listener):
        return (
            listener == "strict"
            and "FrontendValidation" in self.entry("api-gateway", "edge")["Listeners"][1]["TLS"]
        )

    def _routed(self, place, path, user):
        for it in self.entry("service-router", place).get("Routes", ()):
            if user == "admin" if "Header" in it["Match"]["HTTP"] else path.startswith("/door"):
                return place_of(it["Destination"]["Service"], it["Destination"]["Port"])
        return place

    def _reach(self, place):
        routes = self.entry("service-router", place).get("Routes", ())
        return {service_of(place), *(it["Destination"]["Service"] for it in routes)}

    def _rules(self):
        def needs(gateway, filters):
            levels = filters, self.entry("api-gateway", gateway), self.entry("service-defaults", gateway)
            check = next((it["ExtAuthz"] for it in levels if "ExtAuthz" in it), ())
            return frozenset(["jwt"] * ("JWT" in filters) + ["cookie"] * ("Service" in check))

        yield Rule("simple", (), "/", False, "blog", needs("lobby", {}))
        for (_, name), route in self.entries.items():
            for parent, (at, it) in product(route.get("Parents", ()), enumerate(route.get("Rules", ()))):
                (match,), (to,) = it["Matches"], it["Services"]
                asked = match["Path"]["Value"], "Headers" in match
                yield Rule(
                    parent["SectionName"],
                    (name, at),
                    *asked,
                    place_of(to["Name"], to["Port"]),
                    needs("edge", it["Filters"]),
                )
