"""A folder that works, and a seeded generator of changes to one of its fields or files."""

import random
import re
from copy import deepcopy

from registry.config_entries.kinds import KINDS
from registry.config_entries.schema import fields_of
from tests.guards.samples import OBJECTS
from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.control_plane.changes import GETS, default, entry, intentions
from tests.support.data_plane.ingress import SHOP, certificate, gateway, listener, route, rule, tcp_route
from tests.support.processes import free_port

PORTS = "orders", "stock", "pay", "db", "egress", "partner", "https", "tcp", "http"
VALUES = True, 1, 64, 503, "1ms", "7s", "v2", "/b", "127.0.0.1", "POST", {"b": "c"}
CALLS_OUT = "Remote", "Tracing"  # with these, a proxy would dial another host
# These files decide on calls to and from the peer, and through the egress gateway.
BORDER = (
    "mesh",
    "exported-services",
    "sameness-group",
    "terminating-gateway",
    "egress",
    "service-intentions/pay",
)
BORDER_SHARE = 0.4


def working_folder(ports):
    """A folder cannot hold a canary. No listener names the ACME entry."""
    versions = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}
    items = {"Match": {"HTTP": {"PathPrefix": "/items"}}}
    drill = {"Name": "drill", "Percent": 100, "Match": {"HTTP": {"PathPrefix": "/drill"}}}
    limits = [{"Name": "all", "RequestsPerSecond": 500}]
    tcp = {"Name": "db", "Port": ports["tcp"], "Protocol": "tcp"}
    door = {
        "Port": ports["http"],
        "Protocol": "http",
        "Services": [{"Name": "stock", "Hosts": ["stock.test"]}],
    }
    buyer = {"Name": "buyer", "Action": "allow"}
    return deepcopy(
        [
            {"Kind": "proxy-defaults", "Name": "global", "Config": {"local_connect_timeout_ms": 2000}},
            {
                "Kind": "mesh",
                "Name": "mesh",
                "HTTP": {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}},
                "Peering": {"MaxLeafAge": "48h"},
            },
            entry("defaults", Protocol="http", LocalRequestTimeoutMs=2000),
            entry("defaults", "db", MaxInboundConnections=1000),
            entry("resolver", Subsets=versions, DefaultSubset="v1"),
            entry(
                "splitter",
                Splits=[{"Weight": 80, "ServiceSubset": "v1"}, {"Weight": 20, "ServiceSubset": "v2"}],
            ),
            entry(
                "router",
                "stock",
                Routes=[items | {"Destination": {"Service": "stock", "RequestTimeout": "2s"}}],
            ),
            entry(
                "faults",
                "stock",
                Faults=[drill | {"Abort": {"HTTPStatus": 503}, "EndsAt": "2100-01-01T00:00:00Z"}],
            ),
            entry("rate-limits", Limits=limits),
            entry("rate-limits", "edge", Limits=deepcopy(limits)),
            default("deny"),
            GETS
            | {"Sources": [*GETS["Sources"], {"Name": "edge", "Action": "allow"}, buyer | {"Peer": "west"}]},
            intentions("stock", web="allow", door="allow"),
            intentions("db", web="allow", edge="allow"),
            intentions("shop", edge="allow"),
            entry(
                "intentions",
                "pay",
                Sources=[{"Name": "web", "Action": "allow"}, buyer | {"SamenessGroup": "shops"}],
            ),
            PROVIDER | {"Kind": "jwt-provider", "Name": "idp", "Issuer": "idp"},
            SHOP,
            gateway(listener(ports["https"], "shop"), tcp),
            route(
                rule("/api/", "orders", URLRewrite={"Path": "/"}, JWT={"Providers": [{"Name": "idp"}]}),
                rule("/", "shop", Headers=[{"Set": {"x-secure": "yes"}}]),
                Hostnames=["shop.test"],
            ),
            tcp_route("db"),
            {"Kind": "ingress-gateway", "Name": "door", "Listeners": [door]},
            {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "pay"}]},
            {
                "Kind": "egress",
                "Name": "global",
                "Rules": [{"Name": "partner", "Hosts": ["127.0.0.1"], "Ports": [ports["partner"]]}],
            },
            {
                "Kind": "exported-services",
                "Name": "default",
                "Services": [
                    {"Name": "orders", "Consumers": [{"Peer": "west"}]},
                    {"Name": "pay", "Consumers": [{"SamenessGroup": "shops"}]},
                ],
            },
            {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "west"}]},
            {
                "Kind": "acme-certificate",
                "Name": "blog",
                "Hostnames": ["blog.test"],
                "Directory": f"https://127.0.0.1:{ports['partner']}/",
                "AcceptTerms": True,
            },
        ]
    )


def mutations(folder, seed):
    """Yields a description and the changed folder, until the caller finds one that is valid."""
    rng = random.Random(seed)
    names = BORDER if rng.random() < BORDER_SHARE else ""
    for _ in range(1000):
        changed = deepcopy(folder)
        files = [it for it in changed if _name(it).startswith(names)]
        places = [it for file in files for it in _objects(file, KINDS[file["Kind"]], _name(file))]
        path, holder, specs = rng.choice(places)
        (action,) = rng.choices(("drop the file", "drop", "alter", "add"), (1, 2, 5, 6))
        present = [it for it in holder if it != "Kind"]
        absent = [it for it in specs if it not in holder and it not in CALLS_OUT]
        if action == "drop the file":
            changed.remove(file := rng.choice(files))
            yield f"{_name(file)}: deleted", changed
        elif action == "add" and absent:
            holder[field] = _new(rng, specs[field := rng.choice(absent)])
            yield f"{path}.{field} = {holder[field]!r:.50}", changed
        elif action == "drop" and present:
            del holder[field := rng.choice(present)]
            yield f"{path}.{field}: deleted", changed
        elif present and (field := rng.choice(present)) in ("Certificate", "PrivateKey"):
            holder |= certificate("shop", "shpo.test")
            yield f"{path}: for another host", changed
        elif present:
            holder[field] = _altered(rng, holder[field], specs[field])
            yield f"{path}.{field} = {holder[field]!r:.50}", changed


def _name(file):
    return f"{file['Kind']}/{file['Name']}"


def _objects(holder, kind, path):
    specs = {it.spec.name: it.spec for it in fields_of(kind).values() if it.spec.is_supported}
    yield path, holder, specs
    for name, value in holder.items():
        if inner := specs[name].inner:
            parts = (
                value.items()
                if specs[name].what.startswith("objects")
                else enumerate(value)
                if isinstance(value, list)
                else [("", value)]
            )
            for at, it in parts:
                yield from _objects(it, inner, f"{path}.{name}.{at}".rstrip("."))


def _choices(spec):
    return re.findall("`(.+?)`", spec.what)


def _new(rng, spec):
    if spec.name.endswith("Port"):
        return free_port()
    value = rng.choice(OBJECTS.get(spec.inner.__name__, [{}]) if spec.inner else _choices(spec) or VALUES)
    if spec.inner and not value:
        inner = rng.choice(
            [it.spec for it in fields_of(spec.inner).values() if it.spec.name not in CALLS_OUT] or [None]
        )
        value = {inner.name: _new(rng, inner)} if inner else {}
    return [value] if spec.what.startswith("list") else value


def _altered(rng, value, spec):
    match value:
        case bool():
            return not value
        case int():
            return free_port() if "Port" in spec.name else rng.choice((1, value // 100, value * 2))
        case list():
            return value[1:] if spec.inner else [_altered(rng, it, spec) for it in value]
        case dict():
            return dict(list(value.items())[1:])
    if re.fullmatch(r"\d+h", value):
        return rng.choice(("1h", "24h"))
    return rng.choice(_choices(spec) or (value[:-1], value + "x", "1ms", "stock"))
