"""Every field of every kind, at every role of proxy: it has an effect, or the write names it."""

import re
from dataclasses import replace
from functools import cache

import pytest

from registry.catalog.apply import apply
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.named_ports import NamedPort
from registry.changes.ignored import ignored_settings
from registry.config_entries.kinds import KINDS, encode_entry
from registry.mesh.compile import ProxyCompiler, Settings
from registry.xds.compile import compile_xds
from registry.xds.names import SERVER_LISTENER_PREFIX
from sidecar.policy.compile import compile_snapshot
from tests.guards.samples import LISTENER, OBJECTS, ORDERS, SUBSETS, TLS, leaves, pairs
from tests.registry.mesh.cluster_catalogs import UPSTREAMS, joined
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.control_plane.catalog import check, proxy, service, stamp
from weft.protocol.data_planes import Plane
from weft.protocol.features import SIDECAR_FEATURES, XDS_FEATURES

pytestmark = pytest.mark.system
REGION = b'{"Region":"eu","Zone":"a"}'
PLANES = {"envoy": Plane.ENVOY, "grpc": Plane.GRPC_GO}
SIDECARS, INGRESS = ("sidecar", *PLANES), ("ingress-gateway", "api-gateway")
ALL = (*SIDECARS, *INGRESS, "terminating-gateway", "mesh-gateway", "linked")
ROLES = {  # by kind: the entry's name, and the roles of the proxy "it" that such an entry addresses
    **{f"service-{it}": ("it", ALL) for it in ("defaults", "intentions", "rate-limits", "faults")},
    **{f"service-{it}": ("orders", SIDECARS + INGRESS) for it in ("router", "splitter", "resolver")},
    **{it: ("it", [it]) for it in (*INGRESS, "terminating-gateway")},
    **dict.fromkeys(("http-route", "tcp-route", "inline-certificate"), ("shop", ["api-gateway"])),
    "default-intention": ("it", ALL),
    "proxy-defaults": ("global", SIDECARS + INGRESS),
    "mesh": ("mesh", (*SIDECARS, *INGRESS, "linked")),
    "jwt-provider": ("idp", (*SIDECARS, "api-gateway", "linked")),
    "egress": ("global", (*SIDECARS, "terminating-gateway")),
    "exported-services": ("default", (*SIDECARS, "linked")),
    "sameness-group": ("shops", SIDECARS),
    **dict.fromkeys(("service-canary", "acme-certificate"), ("", ())),  # the servers carry these out
}
EXEMPT = {  # patterns for "role field"
    r".* (Kind|Name|Meta|Sources.Description|(Limits|Faults|Rules).Name)": "labels",
    r".* (MutualTLSMode|Sources.Type|Parents.Kind|.*TLSMaxVersion|.*Session)": "what Weft does anyway",
    r".* UpstreamConfig.Defaults.(Name|Peer)": "refused",
    r".* (.*VirtualPort|Peering.PeerThroughMeshGateways)|terminating-gateway Bind.*": "for other proxies",
    r"(envoy|grpc) TransparentProxy.DialedDirectly": "for DNS and transparent callers",
    r".* AllowEnablingPermissiveMutualTLS": "for the servers",
    r"envoy Routes.Destination.RetryOnConnectFailure": "what Weft makes Envoy do anyway",
    r".* PrivateKey": "added after the compiler",
    r"grpc .*(Protocol|QueryParam.*)": "its calls are gRPC, which has no query",
    r"grpc (.*MeshGateway.Mode|FailoverPolicy.Mode|Services.Name)": "a gap says that it reaches no peer",
}


def mesh_with(role, kind):
    east, west = joined()
    west.gateway("192.0.2.1")
    west.put("sameness-group", "shops", Members=[{"Peer": "east"}])
    east.sync(west)
    east.export("it", to="west")
    world, ports = east.world, (NamedPort("http", 8080), NamedPort("admin", 8081))
    world.register(
        service("outside", address="a.test"),
        service("o", "orders", ports=ports, meta={"version": "v1"}, locality_json=REGION),
        proxy("o", "orders"),
        check("slow", "o", "warning"),
    )
    for name in "idp", "other":
        east.put("jwt-provider", name, **PROVIDER | {"Name": name})
    for name in "orders", "audit":
        east.put(
            "service-resolver",
            name,
            **SUBSETS,
            Failover={"*": {"Targets": [{"Peer": "west"}, {"Service": "web"}]}}
            if kind in ("proxy-defaults", "service-defaults")
            else {},
        )
    east.put("sameness-group", "shops", Members=[{"Peer": "west"}])
    east.put("service-intentions", "*", Sources=[{"Name": "it", "Action": "allow"}])  # else no peer is called
    sources = [
        {
            "Name": "web",
            "Permissions": [
                {"Action": "allow", "Port": "admin"},
                {"Action": "allow", "HTTP": {"PathPrefix": "/a"}},
            ],
        },
        {"Name": "audit", "SamenessGroup": "shops", "Action": "allow"},
    ]
    east.put("service-intentions", "it", Sources=sources, JWT=asks() if kind == "jwt-provider" else None)
    if role in SIDECARS:
        world.register(
            service("it", ports=ports if role != "grpc" else (), locality_json=REGION),
            proxy("it", "it", upstreams=UPSTREAMS[:1]),
        )
    elif role == "linked":
        world.register(service("it", "out", kind="terminating-gateway"), service("far", "it", ports=ports))
        east.put("terminating-gateway", "out", Services=[{"Name": "it"}])
    else:
        world.register(service("it", kind=role))
    if kind == "service-router":
        east.put("service-splitter", "orders", **OBJECTS["ServiceSplitter"][0])
    if role == "terminating-gateway":
        east.put(role, "it", Services=[{"Name": "outside"}])
    elif role == "ingress-gateway":
        east.put(role, "it", Listeners=[{"Port": 9080, "Protocol": "http", "Services": ORDERS}])
    elif role == "api-gateway":
        east.put(
            role,
            "it",
            Listeners=[
                LISTENER | {"TLS": TLS, "Default": {"JWT": asks()}},
                {"Name": "b", "Port": 9081, "Protocol": "tcp"},
            ],
        )
        east.put(
            "http-route", "shop", Parents=[{"Name": "it", "SectionName": "a"}], Rules=[{"Services": ORDERS}]
        )
    return world.state


def obeyed(role, state):
    """What the role's engine reads of its configuration, and the gaps that its compiler names."""
    resources = ProxyCompiler(Settings(False)).resources(
        state, "dc1/n1/it", XDS_FEATURES if role in PLANES else SIDECAR_FEATURES
    )
    if role in PLANES:
        listeners = ["orders", f"{SERVER_LISTENER_PREFIX}0.0.0.0:21000"]
        compiled = compile_xds(resources.values(), PLANES[role], now_unix_ms=10**12, listeners=listeners)
        return compiled.resources, set(map(str, compiled.gaps))
    it = replace(compile_snapshot(resources, 1), source={}, problems=())
    admission, shared = (
        it.inbound.admission,
        (it.header_list_max, it.keep_alive_timeout_s, it.held_bytes_max, it.telemetry, it.peers),
    )
    if role == "linked":
        return (
            [
                replace(
                    own, inbound=replace(own.inbound, app_policy=replace(own.inbound.app_policy, checks=()))
                )
                for own in it.role.services.values()
            ],
            it.peers,
        ), set()
    parts = {
        "sidecar": it,
        "terminating-gateway": shared,
        **dict.fromkeys(
            INGRESS,
            (shared, it.upstreams, it.targets, admission.limits, admission.providers, admission.paths),
        ),
    }
    return (it.role, it.inbound.connections_max, parts.get(role)), set()


@pytest.mark.parametrize(("kind", "role"), [(kind, role) for kind in KINDS for role in ROLES[kind][1]])
def test_every_field_has_effect_or_causes_warning(kind, role):
    start = mesh_with(role, kind)
    known_gaps = obeyed(role, start)[1] if kind != "jwt-provider" else set()

    @cache
    def after(body):
        done = apply(start, set_config_entry(stamp(), body), start.index + 1)
        return None if done.answer.code else obeyed(role, done.state)

    def counts(path, new, old):
        named = (re.sub(r"\[.*?\]", "", field) for field, _ in ignored_settings(start, new, lambda _: True))
        if any(f"{path}.".startswith(f"{it}.") or it.startswith(f"{path}.") for it in named):
            return True
        now, before = after(encode_entry(new)), after(encode_entry(old))
        return now and before and (now != before or now[1] - known_gaps)

    fields = {".".join(it.name for it in specs): specs for specs in leaves(KINDS[kind])}
    silent = [
        path
        for path, specs in fields.items()
        if not any(re.fullmatch(it, f"{role} {path}") for it in EXEMPT)
        and not any(counts(path, *it) for it in pairs(KINDS[kind], ROLES[kind][0], specs))
    ]
    assert not silent, " ".join(silent)
