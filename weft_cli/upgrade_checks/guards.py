"""Upgrade check: finds the authorisers and fixed answers that will stop more requests than before."""

from collections.abc import Iterator
from itertools import product

from weft.answers import Json
from weft.api_client.client import ApiClient

from .finding import UpgradeFinding


def check_guards(api: ApiClient) -> Iterator[UpgradeFinding]:
    entries: list[Json] = api.get("/v1/mesh/entries")
    for entry in entries:
        if _asks_at_the_same_path(entry):
            name = f"{entry['Kind']}/{entry['Name']}"
            text = f"under {name}, a POST or a query to /ping, /healthz and the like will need a real allow"
            yield UpgradeFinding("authorizer", name, f"{text}, and Envoy will deny it", blocks=False)
    yield from _check_hidden_paths(entries)


def _asks_at_the_same_path(value: object) -> bool:
    if not isinstance(value, dict):
        return isinstance(value, list) and any(map(_asks_at_the_same_path, value))
    check = value.get("ExtAuthz") or {}
    is_plain = check.get("Service") and check.get("Protocol") != "grpc" and not check.get("PathPrefix")
    return bool(is_plain) or any(map(_asks_at_the_same_path, value.values()))


def _check_hidden_paths(documents: list[Json]) -> Iterator[UpgradeFinding]:
    published: dict[str, set[str]] = {}  # by gateway
    hiding = set[str]()
    for route in (row for row in documents if row["Kind"] == "http-route"):
        for parent, rule in product(route.get("Parents") or (), route.get("Rules") or ()):
            services = published.setdefault(parent["Name"], set())
            services.update(service["Name"] for service in rule.get("Services") or ())
            answer = (rule.get("Filters") or {}).get("DirectResponse") or {}
            if answer.get("StatusCode", 200) // 100 == 4:
                hiding.add(parent["Name"])
    for gateway in sorted(hiding):
        reach = _reach(documents, published[gateway])
        for name, other in product(sorted(reach), repeat=2):
            if name != other and (shared := (reach[name] - {name}) & reach[other]):
                text = f"gateway {gateway} will refuse what {name} routes to a hidden path of {min(shared)}"
                yield UpgradeFinding(
                    "hidden", name, f"{text}; if that must pass, publish it in a rule of its own"
                )


def _reach(documents: list[Json], services: set[str]) -> dict[str, frozenset[str]]:
    """Maps each service to those that its routes lead to."""
    from registry.config_entries.kinds import entry_from_json
    from registry.discovery_chain.compile import compile_chain

    entries = {(row["Kind"], row["Name"]): entry_from_json(row) for row in documents}
    return {name: compile_chain(name, "", lambda *key: entries.get(key)).services for name in services}
