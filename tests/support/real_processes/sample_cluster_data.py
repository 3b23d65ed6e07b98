"""Data of every kind in a cluster's log: written once, and read in the same way ever after."""

import copy
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.real_processes.released import FIRST_RELEASE, SECOND_RELEASE
from tests.support.real_processes.servers import Process
from tests.support.waiting import eventually

POLICY = (
    'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } key "kept" { policy = "read" }'
)
ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"local_idle_timeout_ms": 90000}},
    {"Kind": "service-defaults", "Name": "shop", "Protocol": "http"},
    {
        "Kind": "service-resolver",
        "Name": "shop",
        "DefaultSubset": "v1",
        "Subsets": {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")},
    },
    {
        "Kind": "service-splitter",
        "Name": "shop",
        "Splits": [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}],
    },
    {
        "Kind": "service-router",
        "Name": "shop",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/new", "Header": [{"Name": "x-user", "Present": True}]}},
                "Destination": {"ServiceSubset": "v2", "NumRetries": 2},
            }
        ],
    },
    {
        "Kind": "service-intentions",
        "Name": "shop",
        "Sources": [
            {
                "Name": "web",
                "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/", "Methods": ["GET"]}}],
            },
            {"Name": "*", "Action": "deny"},
        ],
    },
)
NODE = {
    "Node": "printer",
    "Address": "192.0.2.7",
    "NodeMeta": {"floor": "2"},
    "Service": {
        "Service": "shop",
        "ID": "shop-1",
        "Port": 631,
        "Tags": ["a", "b"],
        "Meta": {"version": "v1"},
    },
    "Checks": [
        {"CheckID": "paper", "Name": "paper", "Status": "warning", "Output": "low", "ServiceID": "shop-1"}
    ],
}
READ = (
    *(
        "/v1/catalog/node/printer",
        "/v1/health/node/printer",
        "/v1/catalog/service/shop",
        "/v1/kv/kept?recurse",
    ),
    *("/v1/session/list", "/v1/acl/policies", "/v1/acl/policy/name/kept", "/v1/acl/roles", "/v1/acl/tokens"),
    *(
        "/v1/acl/auth-methods",
        "/v1/acl/binding-rules",
        "/v1/connect/intentions",
        "/v1/query",
        "/v1/join-tokens",
    ),
    *("/v1/connect/ca/roots", "/v1/connect/ca/configuration", "/v1/operator/autopilot/configuration"),
    *("/v1/discovery-chain/shop", "/v1/event/list", "/v1/coordinate/nodes"),
    *(f"/v1/config/{it['Kind']}/{it['Name']}" for it in ENTRIES),
)


def when_set_up(server: Process) -> None:
    """The first release serves before it has written the row of the management token."""

    def is_set_up() -> bool:
        roots, tokens = (server.call("GET", f"/v1/{path}")[2] for path in ("connect/ca/roots", "acl/tokens"))
        return b"BEGIN CERTIFICATE" in roots and b"Initial Management Token" in tokens

    eventually(is_set_up, "the server has a root and a token")


def start_alone(server: Process, weft: tuple[str, ...]) -> Process:
    """Starts the only server of a cluster as the program `weft`, and waits until it can `store`."""
    server.weft = weft
    server.start()
    when_set_up(server)
    return server


def store(server: Process) -> dict[str, Any]:
    """Writes it all. Answers the token that may read `kept` and a join token for the node `newcomer`."""
    server.ok("PUT", "/v1/catalog/register", NODE)
    coordinate = {"Vec": [0.25] * 8, "Error": 0.5, "Adjustment": 0.125, "Height": 0.001}
    server.ok("PUT", "/v1/coordinate/update", {"Node": "printer", "Coord": coordinate})
    session = server.ok("PUT", "/v1/session/create", {"Node": "printer", "Name": "lock", "NodeChecks": []})[
        "ID"
    ]
    assert server.ok("PUT", f"/v1/kv/kept/lock?acquire={session}&flags=42", b"held") is True
    server.ok("PUT", "/v1/kv/kept", bytes(range(256)))
    server.ok("PUT", "/v1/acl/policy", {"Name": "kept", "Description": "of old", "Rules": POLICY})
    server.ok("PUT", "/v1/acl/role", {"Name": "reader", "Policies": [{"Name": "kept"}]})
    token = server.ok("PUT", "/v1/acl/token", {"Description": "of old", "Roles": [{"Name": "reader"}]})
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    config = {
        "BoundAudiences": ["weft"],
        "JWTValidationPubKeys": [pem],
        "JWTSupportedAlgs": ["ES256"],
        "ClaimMappings": {"sub": "name"},
    }
    server.ok("PUT", "/v1/acl/auth-method", {"Name": "ci", "Type": "jwt", "Config": config})
    rule = {"AuthMethod": "ci", "BindType": "service", "BindName": "${value.name}"}
    server.ok("PUT", "/v1/acl/binding-rule", rule)
    for entry in ENTRIES:
        server.ok("PUT", "/v1/config", entry)
    server.ok("PUT", "/v1/connect/intentions/exact?source=batch&destination=*", {"Action": "deny"})
    server.ok("POST", "/v1/query", {"Name": "nearest-shop", "Service": {"Service": "shop", "Tags": ["a"]}})
    server.ok("PUT", "/v1/event/fire/deployed", b"of old")
    server.ok("PUT", "/v1/operator/autopilot/configuration", {"MinQuorum": 3, "CleanupDeadServers": True})
    join = server.ok("PUT", "/v1/join-token", {"Node": "newcomer"})["Token"]
    return {"token": token["SecretID"], "join": join}


def stored(server: Process) -> dict[str, Any]:
    """All of it as this server tells it, by the path that was asked."""
    return {path: server.ok("GET", path) for path in READ}


def corrected(before: dict[str, Any], release: str) -> dict[str, Any]:
    """The answers of a release, changed where they were unlike Consul's (CHANGELOG.md)."""
    said = copy.deepcopy(before)
    if release not in (FIRST_RELEASE, SECOND_RELEASE):
        return said
    (reported,) = (it for it in said["/v1/coordinate/nodes"] if it["Node"] == "printer")
    said["/v1/coordinate/nodes"] = [reported]  # the release made up the others
    if release != FIRST_RELEASE:
        return said
    (query,) = said["/v1/query"]
    chain = said["/v1/discovery-chain/shop"]["Chain"]
    for rows, names in (
        (said["/v1/session/list"], ("ServiceChecks",)),
        (said["/v1/connect/intentions"], ("Meta",)),
        ([query["Service"]], ("IgnoreCheckIDs", "NodeMeta", "ServiceMeta")),
        ([query["Service"]["Failover"]], ("Datacenters", "Targets")),
        ([chain], ("ServiceMeta",)),
    ):
        for row in rows:
            row |= {name: row[name] or None for name in names}
    config = said["/v1/connect/ca/configuration"]["Config"]
    config |= {name: config[name].removesuffix("0m0s") for name in ("LeafCertTTL", "RootCertTTL")}
    said["/v1/acl/tokens"].insert(0, {"SecretID": "anonymous"})
    return said


def kept(before: Any, now: Any) -> bool:
    """Whether all that was told is told now: a later version may add fields."""
    if isinstance(before, dict) and isinstance(now, dict):
        return all(name in now and kept(value, now[name]) for name, value in before.items())
    if isinstance(before, list) and isinstance(now, list):
        return len(before) == len(now) and all(map(kept, before, now, strict=False))
    return bool(before == now)


def lost(before: dict[str, Any], server: Process, release: str) -> list[str]:
    """The paths at which the server no longer tells what a server of `release` told."""
    now = stored(server)
    return [path for path, said in corrected(before, release).items() if not kept(said, now[path])]


def may_read(server: Process, token: str) -> bool:
    status, _, body = server.call("GET", "/v1/kv/kept?raw", token=token)
    return (status, body) == (200, bytes(range(256)))
