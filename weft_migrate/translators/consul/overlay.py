"""The failover targets and intention sources that `weft migrate bridge` adds to the user's config entries.

`weft migrate` ignores these additions when it compares entries, and preserves them when it writes.
"""

from collections.abc import Collection

from weft.answers import Json

from ..plan import compact
from ..validation import INTENTIONS

# The service name under which the bridge makes calls. Also the Meta key that marks its registrations.
BRIDGE = "mesh-bridge"
GATEWAY = "mesh-bridge-gateway"
VIA_CONSUL = "-via-consul"
VIA_WEFT = "-via-weft"
RESOLVER = "service-resolver"


def lane_name(service: str, subset: str, suffix: str) -> str:
    return f"{service}--{subset}{suffix}" if subset else service + suffix


def is_bridge_name(name: str) -> bool:
    return name in (BRIDGE, GATEWAY) or name.endswith((VIA_CONSUL, VIA_WEFT))


def without_bridge(entry: Json) -> Json | None:
    """Returns a config entry without the bridge's additions, or None if nothing else is in it. Also rewrites
    each Failover into the form with a Targets list."""
    if is_bridge_name(entry.get("Name", "")):
        return None
    if entry["Kind"] == INTENTIONS:
        sources = [source for source in entry.get("Sources") or () if source["Name"] != BRIDGE]
        return entry | {"Sources": sources} if sources else None
    if entry["Kind"] != RESOLVER or not entry.get("Failover"):
        return entry
    lists = {key: _own_targets(policy) for key, policy in entry["Failover"].items()}
    failover = {
        key: policy for key, policy in lists.items() if policy and (key == "*" or policy != lists.get("*"))
    }
    rest = {key: value for key, value in entry.items() if key != "Failover"} | compact({"Failover": failover})
    return rest if rest.keys() - {"Kind", "Name", "CreateIndex", "ModifyIndex"} else None


def _own_targets(failover: Json) -> Json:
    rest: Json = compact(failover)
    if "SamenessGroup" in rest:
        return rest
    one = {key: rest.pop(key) for key in ("Service", "ServiceSubset", "Namespace") if key in rest}
    targets = rest.pop("Targets", None) or [
        one | {"Datacenter": datacenter} for datacenter in rest.pop("Datacenters", [""])
    ]
    own = [target for target in targets if not is_bridge_name(target.get("Service", ""))]
    return dict(compact(rest | {"Targets": own}))


def with_failover(resolver: Json, lanes: Collection[str]) -> Json:
    """Returns the resolver with fail-over from each Weft service to its instances in Consul. `lanes` names
    the bridge's services that lead to Consul. Each is tried right after its Weft counterpart."""
    name = resolver["Name"]
    lists = resolver.get("Failover", {})
    if resolver.get("Redirect"):
        return resolver

    def lane_targets(service: str, subset: str) -> list[Json]:
        return [{"Service": lane} for lane in [lane_name(service, subset, VIA_CONSUL)] if lane in lanes]

    failover = dict(lists)
    for key in ("*", *resolver.get("Subsets", ())):
        old = lists.get(key) or lists.get("*", {})
        subset = key.strip("*")
        targets = lane_targets(name, subset)
        for target in old.get("Targets", ()):
            is_here = "Peer" not in target and "Datacenter" not in target
            via_lanes = (
                lane_targets(target.get("Service", name), target.get("ServiceSubset", "")) if is_here else ()
            )
            targets += [target, *via_lanes]
        if targets != old.get("Targets", []) and "SamenessGroup" not in old:
            failover[key] = old | {"Targets": targets}
    return resolver | {"Failover": failover} if failover else resolver


def preserve_bridge_parts(new: Json, old: Json) -> Json:
    if new["Kind"] == INTENTIONS:
        sources = new["Sources"] + [source for source in old.get("Sources", ()) if source["Name"] == BRIDGE]
        return new | {"Sources": sources}
    if new["Kind"] == RESOLVER:
        targets = (
            target for failover in old.get("Failover", {}).values() for target in failover.get("Targets", ())
        )
        return with_failover(new, {target.get("Service", "") for target in targets})
    return new
