"""Translates an App Mesh virtual gateway into an api-gateway entry, and its routes into http-routes."""

from weft.answers import Json

from ..plan import Level, Plan, compact
from ..source import Field
from . import nodes
from .routes import Route


def translate_gateway(plan: Plan, name: str, resource: Field) -> None:
    nodes.translate_proxy_settings(plan, resource["spec"])
    parsed = nodes.parse_listeners(name, resource)
    listeners = [translated for listener in parsed if (translated := _translate_listener(plan, listener))]
    if listeners:
        plan.entry("api-gateway", name, resource)["Listeners"] = listeners
        plan.note(Level.TODO, resource, f"Run `weft gateway ingress --api --service {name}`.")


def _translate_listener(plan: Plan, listener: nodes.Listener) -> Json:
    spec = listener.spec
    tls = listener.spec["tls"]
    if tls["validation"]:
        text = (
            "The check of client certificates is not translated, so this port stays closed. "
            "Write a listener with TLS.FrontendValidation."
        )
        plan.drop(spec, text)
        return {}
    plan.drop(spec["healthCheck"], "The gateway reports its own health, also at /ready on its admin port.")
    plan.drop(spec["connectionPool"], "Set MaxInboundConnections in the gateway's service-defaults.")
    body: Json = {"Name": f"port-{listener.port}", "Port": listener.port, "Protocol": listener.protocol}
    mode = tls["mode"].choice("STRICT", "PERMISSIVE", "DISABLED")
    if tls and mode != "DISABLED":
        body["TLS"] = {"Certificates": [{"Name": listener.service}]}
        text = f"Store it with `weft gateway certificate {listener.service}`. Until then the port is closed."
        plan.drop(tls["certificate"], text, Level.TODO)
    if mode == "PERMISSIVE":
        plan.note(Level.CHANGED, tls["mode"], "The port takes only TLS. Add a listener for plaintext.")
    return body


def translate_gateway_route(plan: Plan, parent: str, route: Route, to: Json) -> None:
    http = dict(route.match.get("HTTP", {}))
    rewrite = route.spec["action"]["rewrite"]
    if grpc := route.match.get("GRPC", {}).get("Service"):
        http["PathPrefix"] = f"/{grpc}/"
    kind = next((test for test in ("Exact", "Regex") if f"Path{test}" in http), "Prefix")
    paths = [http.get(f"Path{kind}", "/")]
    new_path = rewrite["prefix"]["value"].text()
    if _is_enabled(rewrite["prefix"]["defaultPrefix"]) and kind == "Prefix" and not grpc and paths != ["/"]:
        new_path = new_path or "/"
        if not paths[0].endswith("/"):
            # Match "/red/" before "/red". Otherwise, rewriting the prefix to "/" turns /red/x into //x.
            paths.insert(0, paths[0] + "/")
    if rewrite["path"] and kind != "Exact":
        text = "A new path is translated only after an exact match. Write a rule with ReplaceFullPath."
        plan.drop(route.resource, text)
        return
    new_path = rewrite["path"]["exact"].text(new_path)
    conditions = {
        "Method": http.get("Methods", [""])[0],
        "Headers": list(map(_to_match_condition, http.get("Header", ()))),
        "Query": list(map(_to_match_condition, http.get("QueryParam", ()))),
    }
    name = route.resource.resource.partition("/")[2].replace("/", ".")
    plan.entry("http-route", name, route.resource).update(
        Parents=[{"Name": parent, "SectionName": f"port-{route.port}" if route.port else ""}],
        Hostnames=_translate_hostnames(plan, route.spec["match"]["hostname"]),
        Rules=[
            {
                "Matches": [{"Path": {"Match": kind, "Value": path}, **conditions} for path in paths],
                "Filters": {"URLRewrite": {"Path": new_path}} if new_path else None,
                "Services": [compact({"Name": to["Service"], "Port": to.get("Port")})],
            }
        ],
    )
    plan.drop(route.resource["spec"]["priority"], "The gateway picks the most specific rule.")
    if _is_enabled(rewrite["hostname"]["defaultTargetHostname"]):
        text = "The service sees the client's Host header. For another name, set URLRewrite.Hostname."
        plan.note(Level.CHANGED, route.resource, text)


def _is_enabled(switch: Field) -> bool:
    return switch.choice("ENABLED", "DISABLED") == "ENABLED"


def _to_match_condition(rule: Json) -> Json:
    test = next((key for key in ("Exact", "Prefix", "Suffix", "Regex") if key in rule), "present")
    return {"Name": rule["Name"], "Match": test, "Value": rule.get(test), "Invert": rule.get("Invert")}


def _translate_hostnames(plan: Plan, hostname: Field) -> list[str]:
    if not hostname:
        return []
    text = "A request for this host never reaches a route without the host. A suffix matches whole labels."
    plan.note(Level.CHANGED, hostname, text)
    suffix = hostname["suffix"].text().lower().lstrip("*")
    if not suffix:
        return [hostname["exact"].required().lower()]
    return [f"*{suffix}"] if suffix.startswith(".") else [suffix, f"*.{suffix}"]
