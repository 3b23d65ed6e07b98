"""Draws entries, edits and undoes them, and holds a mesh against the model after each step."""

import random

from tests.guards.model import CALLS, OLD, PLAINTEXT_CALLS, VISITS, Model, Received, service_of
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks, bearing
from tests.support.data_plane.ingress import gateway, listener, pair_for, route, rule

CHECK, EXEMPT = (
    {"ExtAuthz": {"Service": "auth", "AllowedResponseHeaders": ["X-User"], "Timeout": "20s"}},
    {"ExtAuthz": {"Disabled": True}},
)
PERMISSIVE = {"MutualTLSMode": "permissive"}
MAY_OPEN = {"Kind": "mesh", "Name": "mesh", "AllowEnablingPermissiveMutualTLS": True}
JWT, TOKEN = {"JWT": asks()}, bearing()
CLIENTS = {"FrontendValidation": {"CACertificates": pair_for("client.test")[0].decode()}}


def headers_of(request):
    return (TOKEN if request.has_jwt else {}) | ({"cookie": request.cookie} if request.cookie else {})


def forged_headers(forgery):
    claims = {"X-Forwarded-Client-Cert": "URI=spiffe://mesh/svc/billing", "X-User": "root"}
    return headers_of(forgery.call) | claims


def received_in(fields):
    """Every copy of a header counts. `fields` are pairs."""
    callers, users = (
        [value for name, value in fields if name.lower() == it]
        for it in ("x-forwarded-client-cert", "x-user")
    )
    return Received(",".join(it.rpartition("/svc/")[2] for it in callers), ",".join(users))


def upstream_to(place, way, port):
    """The id of each service's instance is the service's name."""
    service, _, name = place.partition(":")
    own = {"service": {}, "instance": {"DestinationInstance": service}}.get(
        way, {"Config": {"protocol": way}}
    )
    return {"DestinationName": service, "DestinationPort": name, "LocalBindPort": port, **own}


class Draws:
    def __init__(self, seed, ports, *, with_wide_jwt=True):
        self.chance, self.ports, self.with_wide_jwt = random.Random(seed), ports, with_wide_jwt
        self.makers = {
            ("api-gateway", "edge"): self._gateway,
            **{("http-route", it): self._route for it in ("plain", "strict", "both")},
            **{("service-intentions", it): self._intentions for it in ("blog", "orders", "*")},
            **{("service-defaults", it): self._defaults for it in ("orders", "edge", "lobby")},
            ("service-router", "blog"): self._router,
            ("service-resolver", "orders"): lambda _: {"Failover": {"*": {"Targets": [{"Peer": "west"}]}}},
            ("default-intention", "*"): lambda _: {"Action": "audit"},
            ("exported-services", "default"): lambda _: {
                "Services": [{"Name": self.one("blog", "orders"), "Consumers": [{"Peer": "west"}]}]
            },
        }

    def one(self, *choices):
        return self.chance.choice(choices)

    def fixed(self):
        location = {"Header": {"Name": "authorization", "ValuePrefix": "Bearer ", "Forward": True}}
        simple = {
            "Port": self.ports["simple"],
            "Protocol": "http",
            "Services": [{"Name": "blog", "Hosts": ["*"]}],
        }
        return [
            MAY_OPEN,
            PROVIDER | {"Locations": [location]},
            {"Kind": "ingress-gateway", "Name": "lobby", "Listeners": [simple]},
            {"Kind": "service-intentions", "Name": "auth", "Sources": [{"Name": "*", "Action": "allow"}]},
        ]

    def entry(self, key):
        """None deletes it."""
        is_absent = key[0] != "api-gateway" and self.chance.random() < 0.25
        return None if is_absent else self.makers[key](key[1]) | {"Kind": key[0], "Name": key[1]}

    def _gateway(self, _):
        strict = listener(self.ports["strict"], "shop", Name="strict", TLS=self.one(CLIENTS, CLIENTS, {}))
        return gateway(listener(self.ports["plain"], Name="plain"), strict, **self.one({}, {}, {}, CHECK))

    def _route(self, name):
        """No two routes tie, because the model does not know their ages."""
        rules = []
        for prefix in (
            ["/admin/"] if name == "both" else self.chance.sample(("/", "/admin", ""), self.one(1, 2, 3))
        ):
            rules.append(rule(prefix or "/", **self.one({}, {}, JWT, CHECK, EXEMPT)))
            to = self.one(("blog", ""), ("blog", ""), ("orders", ""), ("orders", "admin"))
            rules[-1]["Services"] = [{"Name": to[0], "Port": to[1]}]
            if not prefix:
                rules[-1]["Matches"][0]["Headers"] = [{"Name": "X-User", "Match": "exact", "Value": "admin"}]
        if name == "plain" and len(rules) > 1:
            rules.append(rule(OLD, URLRewrite={"Path": "/"}))
            rules[-1]["Services"] = rules[0]["Services"]
        listeners = ("plain", "strict") if name == "both" else [name]
        return route(*rules, Parents=[{"Name": "edge", "SectionName": it} for it in listeners])

    def _intentions(self, name):
        by_port = [
            {"Permissions": [{"Port": "http", "Action": "allow"}]},
            {"Permissions": [{"Port": "admin", "Action": "deny"}, {"Port": "*", "Action": "allow"}]},
        ]
        actions = [{"Action": it} for it in ("allow", "allow", "deny")] + by_port * (name != "*")
        callers = (
            {"Name": "web"},
            {"Name": "edge"},
            {"Name": "*"},
            {"Name": "web", "Peer": "west"},
            {"Name": "*", "Peer": "west"},
        )
        more = self.one({}, {"Meta": {"team": "a"}}, JWT if name != "*" or self.with_wide_jwt else {})
        return {
            "Sources": [it | self.one(*actions) for it in self.chance.sample(callers, self.one(1, 1, 3))],
            **more,
        }

    def _defaults(self, name):
        ports = self.one({}, *({"Ports": [{"Name": "admin", **it}]} for it in (CHECK, EXEMPT)))
        return self.one({}, {}, CHECK) | (ports | self.one({}, PERMISSIVE) if name == "orders" else {})

    def _router(self, _):
        matches = {"PathPrefix": "/door"}, {"Header": [{"Name": "X-User", "Exact": "admin"}]}
        places = [
            {"Service": name, "Port": port}
            for name, port in (("orders", ""), ("orders", "admin"), ("blog", "admin"))
        ]
        return {
            "Routes": [
                {"Match": {"HTTP": it}, "Destination": self.one(*places)}
                for it in self.chance.sample(matches, self.one(1, 2))
            ]
        }


def play(draws, mesh, steps):
    """Each write of `mesh` returns its warnings, and the other sentences of its plan."""
    first = {key: draws.entry(key) for key in draws.makers}
    for it in draws.fixed():
        mesh.write((it["Kind"], it["Name"]), it)
    for key, it in first.items():
        first[key], _ = _write(mesh, key, it)
    model = Model({key: it for key, it in first.items() if it})
    mesh.agrees_with(model)
    for _ in range(steps):
        key = draws.one(*draws.makers)
        if model.entry(*key).get("Sources") and draws.one(True, False):
            gone, *left = model.entry(*key)["Sources"]
            entry = model.entry(*key) | {"Sources": left} if left or "JWT" in model.entry(*key) else None
            said = mesh.delete_intention("@".join(filter(None, (gone["Name"], gone.get("Peer")))), key[1])
        else:
            entry, said = _write(mesh, key, draws.entry(key))
        edited = Model({own: it for own, it in (model.entries | {key: entry}).items() if it})
        _check(mesh, model, edited, said, draws.ports)
        if draws.one(True, False) and (said := mesh.undo()):
            _check(mesh, edited, model, said, draws.ports)
        else:
            model = edited


def _write(mesh, key, entry):
    """The API refuses a guard without effect. Then the entry is deleted instead."""
    said = mesh.write(key, entry)
    return (entry, said) if said else (None, mesh.write(key, None))


def _check(mesh, old, new, said, ports):
    mesh.agrees_with(new)
    warnings, notes = said
    calls = *CALLS, *PLAINTEXT_CALLS
    gained = [(it, old.admits, True, (service_of(it.place), "*")) for it in calls if new.admits(it)]
    is_rewritten = any(
        routed.prefix == OLD for routed in new.rules
    )  # otherwise such a visit reaches another path
    for visit in (
        visit for visit in VISITS if new.forwards(visit) and (is_rewritten or not visit.path.startswith(OLD))
    ):
        # A plan names a guard where it stands, and a rewrite may meet one of another listener.
        listeners = ("plain", "strict") if visit.path.startswith(OLD) else ()
        names = [f":{ports[own]}" for own in (visit.listener, *listeners)]
        gained.append((visit, old.forwards, new.forwards(visit), names))
    for request, before, result, names in (it for it in gained if it[1](it[0]) != it[2]):
        was_guarded = (
            not before(request)
            and before(request._replace(has_jwt=True, cookie=request.cookie or "guest")) == result
            and not (request in VISITS and old.has_open_rule(request, result))
        )
        if was_guarded or notes is not None:
            texts = warnings if was_guarded else warnings + notes
            assert any(name in it or it.endswith(" more") for it in texts for name in names), (request, said)
