"""Requests for intentions and config entries."""

from .compare import Differential, nothing
from .sides import DATACENTER

INTENTIONS = "connect/intentions"


def intentions(both: Differential) -> None:
    def pair(source: str, destination: str, action: str = "deny", **more: object) -> dict[str, object]:
        return {"SourceName": source, "DestinationName": destination, "Action": action, **more}

    both.post(INTENTIONS, pair("a", "b", Description="d", Meta={"k": "v"}), keep={"intention": "ID"})
    both.post(INTENTIONS, pair("*", "b", "allow", SourceType="consul", DefaultAddr="", DefaultPort=0))
    both.post(INTENTIONS, pair("*", "*", SourceNS="*", DestinationNS="*"))
    for refused in (pair("a", "b", "allow"), pair("a*", "b"), pair("a", "c", "")):
        both.post(INTENTIONS, refused)
    for path in (
        *("", "/@intention@", "/match?by=destination&name=b", "/match?by=source&name=a&name=z"),
        *("/match?by=odd&name=a", "/check?source=a&destination=b", "/check?source=z&destination=b"),
        *("/check?source=default/a&destination=default/b", "/check?source=a"),
    ):
        both.get(INTENTIONS + path)
    both.put(f"{INTENTIONS}/@intention@", pair("a", "b", "allow"))
    both.get(f"{INTENTIONS}/@intention@")
    both.put(f"{INTENTIONS}/@intention@", pair("a2", "b", "allow"))
    both.delete(f"{INTENTIONS}/@intention@")
    both.get(f"{INTENTIONS}/@intention@")
    both.get("connect/ca/roots", keep={"domain": "TrustDomain"}, shape=nothing)
    for uri in (f"spiffe://@domain@/ns/default/dc/{DATACENTER}/svc/a", "x"):
        both.post("agent/connect/authorize", {"Target": "b", "ClientCertURI": uri, "ClientCertSerial": "01"})


def config_entries(both: Differential) -> None:
    subsets = {"v1": {"Filter": "Service.Meta.k == v"}, "v2": {"OnlyPassing": True}}
    splits = [{"Weight": 33.33, "ServiceSubset": "v1"}, {"Weight": 66.67, "ServiceSubset": "v2"}]
    match = {"PathPrefix": "/a", "Methods": ["GET"], "Header": [{"Name": "x", "Present": True}]}
    destination = {"Service": "c", "PrefixRewrite": "/", "RequestTimeout": "5s", "NumRetries": 2}
    for kind, name, more in (
        ("proxy-defaults", "global", {"Config": {"protocol": "http"}, "MeshGateway": {"Mode": "local"}}),
        ("service-defaults", "web", {"Protocol": "HTTP"}),
        ("service-defaults", "c", {"protocol": "http", "mesh_gateway": {"mode": "none"}}),
        ("service-resolver", "web", {"DefaultSubset": "v1", "ConnectTimeout": "15s", "Subsets": subsets}),
        ("service-splitter", "web", {"Splits": splits}),
        ("service-router", "web", {"Routes": [{"Match": {"HTTP": match}, "Destination": destination}]}),
    ):
        both.put("config", {"Kind": kind, "Name": name, **more})
        both.get(f"config/{kind}/{name}")
    for kind, name, more in (
        ("service-defaults", "x", {"Protocol": "odd"}),
        ("proxy-defaults", "odd", {"Config": {"protocol": "http"}}),
        ("service-defaults", "y", {"Odd": 1}),
        ("service-defaults", "z", {"ExternalSNI": "z.test"}),
        ("service-defaults", "web", {"Protocol": "tcp"}),
        ("service-resolver", "far", {"Redirect": {"Service": "other", "Datacenter": "far"}}),
        ("service-router", "c", {"Routes": [{"Match": {"HTTP": {"Methods": ["get"]}}}]}),
        ("service-splitter", "c", {"Splits": [{"Weight": 90}]}),
        ("odd", "x", {}),
    ):
        both.put("config", {"Kind": kind, "Name": name, **more})
    both.get(
        "discovery-chain/plain", "config/service-splitter", "config/service-defaults/none", "config/odd/x"
    )
    both.put("config?cas=0", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    for entry in ("service-resolver/web", "service-defaults/none", "service-router/web"):
        both.delete(f"config/{entry}")
