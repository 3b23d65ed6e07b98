"""Seeded sets of config entries for a mesh of a few services."""

import random

from tests.support.control_plane.changes import entry, intentions

SERVICES = "web", "orders", "audit", "jobs"
_GETS = {"Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}
_SUBSETS = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}


def random_entries(rng: random.Random) -> list[dict]:
    """Each is valid by itself, but together they may conflict."""
    protocol = rng.choice(("http", "http2", "grpc"))
    candidates = [
        {"Kind": "egress", "BindPort": rng.choice((3128, 3129)), "DefaultAllow": rng.random() < 0.5},
        {"Kind": "mesh", "Peering": {"MaxLeafAge": rng.choice(("1h", "2h"))}},
        {"Kind": "default-intention", "Name": "*", "Action": rng.choice(("audit", "deny"))},
        intentions("*", **{rng.choice(SERVICES): "deny"}),
    ]
    chosen = [it for it in candidates if rng.random() < 0.2]
    for name in SERVICES:
        other = rng.choice([it for it in SERVICES if it != name])
        kinds = (
            (0.7, entry("intentions", name, Sources=_sources(rng))),
            (0.7, entry("defaults", name, Protocol=protocol, **_defaults(rng, other))),
            (0.2, entry("resolver", name, **_resolver(rng, other))),
            (0.1, entry("router", name, Routes=[{"Destination": {"NumRetries": rng.randint(1, 3)}}])),
        )
        chosen += (it for share, it in kinds if rng.random() < share)
    return chosen if rng.random() < 0.5 else rng.sample(chosen, min(len(chosen), 2))


def _sources(rng):
    rules = {"Action": "allow"}, {"Action": "deny"}
    callers = rng.sample([*SERVICES, "*"], rng.randint(1, 3))
    return [{"Name": name, **rng.choice((*rules, *rules, _GETS))} for name in callers]


def _defaults(rng, other):
    choices = (
        {},
        {"KeepAliveTimeout": f"{rng.randint(10, 12)}s"},
        {"LocalRequestTimeoutMs": rng.randint(5, 7)},
        {"UpstreamConfig": {"Defaults": {"ConnectTimeoutMs": rng.randint(500, 502)}}},
        {"Ports": [{"Name": "admin", "Protocol": rng.choice(("tcp", "http"))}]},
        {"ExtAuthz": {"Service": other}},
    )
    return rng.choice(choices)


def _resolver(rng, other):
    choices = (
        {"Subsets": _SUBSETS, "DefaultSubset": rng.choice(list(_SUBSETS))},
        {"ConnectTimeout": f"{rng.randint(1, 3)}s"},
        {"Failover": {"*": {"Targets": [rng.choice(({"Peer": "west"}, {"Service": other}))]}}},
        {"Redirect": {"Service": other}},
    )
    return rng.choice(choices)
