"""Turns the state of a Consul datacenter into a plan, and reports the parts that Weft cannot take."""

import base64
import re
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime, timedelta

import orjson

from registry.acl.limits import TOKEN_TTL_MS_MAX, TOKEN_TTL_MS_MIN
from registry.acl.rules import parse_rules
from registry.acl.secrets import HIDDEN
from registry.catalog.servers import SERVER_SERVICE
from registry.catalog.tables.acl_auth_methods import OIDC, AuthMethod, validate_auth_method
from registry.catalog.tables.kv import KV_VALUE_BYTES_MAX, validate_key
from registry.config_entries.kinds import KINDS
from registry.identity.login_rules import parse_jwt_config
from registry.identity.login_selectors import needed_claims
from registry.identity.oidc_config import parse_oidc_config
from weft.answers import Json
from weft.kernel.durations import parse_duration_s
from weft.kernel.errors import UsageError, WeftError
from weft.protocol.audiences import ANY_AUDIENCE, is_any_audience

from .. import external
from ..compare import write_order
from ..plan import Key, Level, Plan, Target, compact
from ..source import Field
from ..validation import DENY_ALL, INTENTIONS, finalize_plan
from .definitions import BIND_KEYS, Agent, add_definitions, drop_extensions, supported_config
from .overlay import RESOLVER, without_bridge
from .rows import ACL_KINDS, TABLES, is_built_in, normalize_row
from .upstreams import Defaults, translate_upstream_config

_BOOKKEEPING = (
    "ID",
    "Hash",
    "CreateIndex",
    "ModifyIndex",
    "CreateTime",
    "LockIndex",
    "Namespace",
    "Partition",
)
_OWN_META = ("consul-", "weft-")  # agents set these keys themselves
_NODE_META = re.compile(r"\bNode\W+Meta\b")
# The least lifetime that a token must have left to be migrated, so that it cannot expire before the write.
_LIFE_MIN = timedelta(milliseconds=2 * TOKEN_TTL_MS_MIN)


@dataclass(frozen=True, slots=True)
class Dump:
    settings: Target
    now: datetime
    kinds: Collection[str]  # the kinds that the user selected
    rows: Mapping[Key, Json]
    is_whole: bool = True  # the token may read everything
    needs_list_right: bool = False
    others: Sequence[str] = ()  # datacenters, peerings, namespaces and partitions, as `peering/west`
    agents: Sequence[Agent] = ()
    files: Sequence[tuple[str, Json]] = ()  # service definitions, each with its file
    file_checks: Sequence[tuple[str, Json]] = ()  # the top-level checks of those files
    instances: Sequence[Json] = ()  # the catalog's instances, as `health/service` shows them
    nodes: Sequence[Json] = ()  # as `catalog/nodes` shows them
    empty_nodes: Collection[str] = ()  # nodes without a service


def translate(dump: Dump, target: Target) -> Plan:
    """Builds the migration plan for Consul's state. Raises UsageError if there is nothing to move."""
    plan = Plan(target)
    refused = set[Key]()
    defaults = Defaults(dump.rows)
    for key in sorted((key for key in dump.rows if key.kind in dump.kinds), key=write_order):
        row = dump.rows[key]
        if key.kind not in TABLES:
            if own := without_bridge(row):
                _translate_entry(plan, key, deepcopy(own), dump.settings, defaults)
        elif not is_built_in(row) and not _translate_row(plan, key, row, refused, dump.now):
            refused.add(key)
    _translate_services(plan, dump, defaults)
    _report_node_meta(plan, dump)
    if not plan.count_outcomes():
        raise UsageError("Consul has nothing to migrate; check --consul-addr and the token")
    for name in dump.others:
        text = (
            "The command moves one datacenter and its default namespace. Join clusters with `weft peering`."
        )
        plan.drop(plan.track(Field(name, name)), text)
    _compare_acl_defaults(plan, dump)
    if INTENTIONS in dump.kinds:
        _compare_mesh_defaults(plan, dump.settings)
    return finalize_plan(plan)


def _translate_services(plan: Plan, dump: Dump, defaults: Defaults) -> None:
    defined = add_definitions(plan, dump.agents, dump.files, dump.file_checks, defaults)
    covered = {(Field(body, "")["Name"] or Field(body, "")["Service"]).text() for _, body in dump.files}
    outside = {external.name_of(instance): instance for instance in external.select_external(dump.instances)}
    read = {agent.node for agent in dump.agents}
    for instance in dump.instances:
        name = external.name_of(instance)
        service = instance["Service"]["Service"]
        if instance["Service"].get("Kind") or service == SERVER_SERVICE or instance["Node"]["Node"] in read:
            continue
        if name in outside:
            _add_external_service(plan, Key(external.KIND, name), instance)
        elif service not in covered:
            text = "No definition was read. Give --agent or --definitions, or register the service with Weft."
            resource = f"service/{name if service in defined else service}"
            plan.drop(plan.track(Field(name, resource)), text, Level.TODO)


def _report_node_meta(plan: Plan, dump: Dump) -> None:
    """Reports lost node metadata and its effects. Only nodes without an agent keep their metadata."""
    written = {body["Node"] for key, body in plan.items.items() if key.kind == external.KIND}
    lost = set[str]()
    for node in (node for node in dump.nodes if node["Node"] not in written):
        resource = Field(node["Node"], f"node/{node['Node']}")
        resource.consume()
        if keys := sorted(name for name in node.get("Meta") or () if not name.startswith(_OWN_META)):
            lost.update(keys)
            text = f"Weft's agents have no node metadata. Add {', '.join(keys)} to the Meta of the services."
            plan.note(Level.DROPPED, plan.track(resource), text)
        if node["Node"] in dump.empty_nodes:
            text = "It has no service. Start Weft's agent there, or write the node with catalog/register."
            plan.drop(plan.track(resource), text, Level.TODO)
    if not lost:
        return
    for key, body in plan.items.items():
        if key.kind == "query" and body.get("Service", {}).get("NodeMeta"):
            text = "NodeMeta finds no instance on a node with an agent. Select by ServiceMeta."
            plan.note_sources(Level.DROPPED, key, text)
        subsets = Field(body, str(key))["Subsets"].pairs() if key.kind == RESOLVER else ()
        for expression in (
            subset["Filter"] for _, subset in subsets if _NODE_META.search(subset["Filter"].text())
        ):
            text = "Node.Meta is empty on a node with an agent. Select by Service.Meta."
            plan.note(Level.DROPPED, expression, text)


def _add_external_service(plan: Plan, key: Key, instance: Json) -> None:
    resource = plan.track(Field(None, str(key)))
    for check in instance["Checks"]:
        text = "The check keeps the status that it has now. Point the program that updates it at Weft."
        plan.note(Level.DROPPED, Field(None, str(key), path=f"check {check['CheckID']}"), text)
    if (instance["Service"].get("Connect") or {}).get("Native"):
        text = "It has no Weft certificate. Give it a sidecar, or link it to an egress gateway."
        plan.note(Level.DROPPED, Field(None, str(key), path="Connect.Native"), text)
    plan.put(key, external.registration(instance), resource)


def _translate_row(plan: Plan, key: Key, row: Json, refused: Collection[Key], now: datetime) -> bool:
    """Adds an ACL object, prepared query or KV key to the plan. Returns False if it cannot be migrated."""
    unknown = {
        name: value for name, value in row.items() if name not in (*TABLES[key.kind].fields, *_BOOKKEEPING)
    }
    resource = plan.track(Field(compact(unknown), str(key)))
    if not (reason := _skip_reason(plan, key, row, refused, now)):
        try:
            body = normalize_row(key.kind, row)
            _validate(key, body)
        except WeftError as error:
            reason = f"Weft refuses it: {error}."
    if reason:
        plan.drop(resource, reason)
        return False
    if resource["TokenLocality"].text() == "global":
        plan.drop(resource["TokenLocality"], "A login stays local until you share its role with peers.")
    if "Failover" in body.get("Service", ()):
        plan.note(Level.CHANGED, resource, "A query fails over only to peers.")
    if key.kind == "auth-method":
        _adapt_auth_method(plan, resource, body)
    if key.kind == "binding-rule" and (names := ", ".join(needed_claims(body.get("Selector", "")))):
        plan.note(Level.CHANGED, resource, f"It does not match a JWT that lacks {names}.")
    if key.kind == "binding-rule" and any(other_key.kind == row["BindType"] for other_key in refused):
        plan.note(Level.WIDER, resource, "It may bind an unmigrated role or policy, whose denials are lost.")
    plan.put(key, body, resource)
    return True


def _adapt_auth_method(plan: Plan, resource: Field, body: Json) -> None:
    """Asks for any audience where Consul's method names none, and reports what then differs.

    Without BoundAudiences, Consul refuses a JWT that has `aud`, unless it discovers the keys by OIDC.
    """
    given = {key.lower(): value for key, value in body["Config"].items() if value}
    if is_any_audience(given.get("boundaudiences", ())):
        plan.note(Level.WIDER, resource, "In Weft, the audience * means any. Name another.")
    if body["Type"] == OIDC:
        if "MaxTokenTTL" not in body:
            plan.note(
                Level.CHANGED, resource, "Its tokens expire after 8 hours. Set MaxTokenTTL for another life."
            )
    elif "boundaudiences" not in given:
        body["Config"]["BoundAudiences"] = [ANY_AUDIENCE]
        if "oidcdiscoveryurl" in given:
            plan.note(Level.TODO, resource, "It takes the JWTs of every application. Set BoundAudiences.")
        else:
            plan.note(Level.WIDER, resource, "Weft also takes a JWT with an audience. Set BoundAudiences.")


def _skip_reason(plan: Plan, key: Key, row: Json, refused: Collection[Key], now: datetime) -> str:
    if key.kind in ACL_KINDS and not plan.target.has_acls:
        return "This Weft cluster has no access control."
    if HIDDEN in (row.get("SecretID"), row.get("Token")):
        return "Consul hides its secret. Read with a management token."
    if row.get("Session"):
        return "A session holds it, and sessions are not migrated. Its owner must write it again."
    if key.kind == "query" and not row.get("Name"):
        return "It has no name, and its id would change. Give it a name."
    if key.kind == "token" and row.get("AuthMethod"):
        return "A login made this token. Its holder must log in to Weft."
    if key.kind == "token" and (row.get("Rules") or row.get("Legacy")):
        return "This legacy token has rules of its own. Move them to a policy."
    if ends := row.get("ExpirationTime"):
        life = datetime.fromisoformat(ends) - now
        if not _LIFE_MIN <= life <= timedelta(milliseconds=TOKEN_TTL_MS_MAX):
            return "It expires in under 2 minutes or in over 24 hours. Create a new token."
    needs = [Key("policy", link["Name"]) for link in row.get("Policies") or ()]
    needs += [Key("role", link["Name"]) for link in row.get("Roles") or ()]
    needs.append(Key("auth-method", row.get("AuthMethod", "")))
    # Skip a token if one of its policies is skipped. Otherwise it would escape that policy's denials.
    return next((f"It needs {need}, which is not migrated." for need in needs if need in refused), "")


def _validate(key: Key, body: Json) -> None:
    """Raises WeftError if Weft would refuse this policy, auth method, binding rule or KV key."""
    if key.kind == "policy":
        parse_rules(body.get("Rules", ""))
    elif key.kind == "auth-method":
        method = AuthMethod(
            name=key.name,
            type=body["Type"],
            max_token_ttl_ms=round(parse_duration_s(body.get("MaxTokenTTL", "0")) * 1000),
            config_json=orjson.dumps(body.get("Config", {})),
        )
        validate_auth_method(method)
        (parse_oidc_config if method.type == OIDC else parse_jwt_config)(method)
    elif key.kind == "binding-rule":
        needed_claims(body.get("Selector", ""))  # parses it
    elif key.kind == "key":
        validate_key(key.name)
        if key.name.startswith("/"):
            raise UsageError("a key cannot begin with a slash")
        if len(base64.b64decode(body.get("Value", ""))) > KV_VALUE_BYTES_MAX:
            raise UsageError(f"a value must have at most {KV_VALUE_BYTES_MAX} bytes")


def _translate_entry(plan: Plan, key: Key, body: Json, consul: Target, defaults: Defaults) -> None:
    resource = plan.track(Field(dict(body), str(key)))
    resource.consume()  # mark all fields as read; validation.py reports those that Weft lacks
    here = plan.target.datacenter
    if key.kind not in KINDS:
        text = "Weft lacks this kind. See inline-certificate, and the request limits of servers."
        plan.drop(resource, text)
        return
    if resource["Redirect"]["Datacenter"].text(here) != here:
        text = "Calls cannot go to another datacenter. Peer the clusters, and use Redirect.Peer."
        plan.drop(resource, text)
        return
    if key.kind == RESOLVER and set(filter(body.get, body)) <= {"Kind", "Name", *_BOOKKEEPING}:
        return  # an empty resolver has no effect
    for target in (target for _, failover in resource["Failover"].pairs() for target in failover["Targets"]):
        if target["Datacenter"].text(here) != here:
            plan.drop(target["Datacenter"], "It has no effect. Peer the clusters, and use Peer.")
    upstreams = resource["UpstreamConfig"]
    for upstream in filter(None, (upstreams["Defaults"], *upstreams["Overrides"])):
        protocol = defaults.protocol(upstream["Name"].text()) if upstream["Name"] else ""
        adapted = translate_upstream_config(plan, upstream, upstream.value, protocol)
        upstream.value.clear()  # edit in place, because the value is a part of `body`
        upstream.value.update(adapted)
    if body.pop("Mode", "") == "transparent":
        plan.note(Level.TODO, resource["Mode"], "The definitions carry the mode. Set up `weft redirect`.")
    if key.kind == "mesh" and compact(body.pop("TransparentProxy", None)):
        text = "Weft does not block hosts outside the mesh. Use a firewall."
        plan.drop(resource["TransparentProxy"], text, Level.WIDER)
    if body.pop("EnvoyExtensions", None):
        drop_extensions(plan, resource["EnvoyExtensions"])
    if body.pop("Config", None):
        config = resource["Config"]
        if supported := translate_upstream_config(plan, config, supported_config(plan, config), ""):
            body["Config"] = supported
        for setting in filter(None, map(config.__getitem__, BIND_KEYS)):
            plan.note(Level.TODO, setting, "Only a definition sets it. Add it to those that the plan lacks.")
    if key.kind.endswith("-gateway"):
        plan.note(Level.TODO, resource, "Start a gateway of this name with `weft gateway`.")
    if key.kind == INTENTIONS:
        body["Sources"] = [
            source.value for source in resource["Sources"] if _is_supported_source(plan, source, consul)
        ]
        if not body["Sources"]:
            body["Sources"] = [DENY_ALL]
            plan.note(Level.CHANGED, resource, "No source is left, so the plan denies all callers.")
    plan.put(key, body, resource)


def _is_supported_source(plan: Plan, source: Field, consul: Target) -> bool:
    if any(source[scope].text("default") != "default" for scope in ("Namespace", "Partition")):
        level = Level.DROPPED if source["Action"].text() == "allow" else Level.WIDER
        plan.drop(source, "A source is a service of this cluster, of a peer or of a sameness group.", level)
        return False
    if source["Permissions"] and consul.allows_calls:
        text = "Weft denies a request that matches no permission. Consul allows it."
        plan.note(Level.CHANGED, source, text)
    if source["LegacyMeta"].value:
        plan.drop(source["LegacyMeta"], "Only the whole entry has Meta.")
    return True


def _compare_acl_defaults(plan: Plan, dump: Dump) -> None:
    consul = dump.settings
    weft = plan.target
    risks = {
        "The token has no global-management policy, so Consul may have hidden rules.": not dump.is_whole,
        "Consul checks tokens, and this Weft cluster does not.": consul.has_acls and not weft.has_acls,
        "Consul denies requests by default. Start Weft with --acl-default-policy deny.": (
            weft.has_acls and weft.allows_requests and not consul.allows_requests
        ),
        "Consul needs `list` access for keys. Weft needs it only with --acl-enable-key-list-policy.": (
            dump.needs_list_right
        ),
        f"Rules for the datacenter {consul.datacenter} no longer apply; those for {weft.datacenter} do.": (
            consul.has_acls and consul.datacenter != weft.datacenter
        ),
    }
    for text in filter(risks.get, risks):
        plan.note(Level.WIDER, "", text)
    if consul.allows_requests and not weft.allows_requests:
        text = "Consul allows requests by default, and Weft does not. Clients need tokens."
        plan.note(Level.TODO, "", text)


def _compare_mesh_defaults(plan: Plan, consul: Target) -> None:
    if plan.target.allows_calls and not consul.allows_calls:
        sources = plan.entry(INTENTIONS, "*", Field(None, "")).setdefault("Sources", [])
        if not any(
            source["Name"] == "*" and not (source.get("Peer") or source.get("SamenessGroup"))
            for source in sources
        ):
            sources.append(DENY_ALL)
            plan.note(Level.CHANGED, "", "Consul denies calls by default, so the plan denies `*` to `*`.")
    elif consul.allows_calls and not plan.target.allows_calls:
        plan.note(Level.TODO, "", "Consul allows calls without an intention, and Weft denies them. Add some.")
    for text in (
        "Consul ends an HTTP request after 15 s. Weft does so only with a RequestTimeout.",
        "Without a declared Protocol, Weft detects HTTP. Declare `tcp` where the server speaks first.",
        "Weft has its own CA and trust domain. Consul's roots, sessions and events are not migrated.",
    ):
        plan.note(Level.CHANGED, "", text)


def legacy_intentions(rows: Sequence[Json]) -> list[Json]:
    """Converts the intentions of Consul before 1.9 into service-intentions config entries."""
    sources: dict[str, list[Json]] = {}
    for row in rows:
        source = {"Name": row["SourceName"], "Namespace": row.get("SourceNS"), "LegacyMeta": row.get("Meta")}
        source |= {"Action": row["Action"], "Description": row.get("Description"), "LegacyID": row["ID"]}
        sources.setdefault(row["DestinationName"], []).append(compact(source))
    return [{"Kind": INTENTIONS, "Name": name, "Sources": callers} for name, callers in sources.items()]
