"""Names, canonical forms and write requests for the objects of Consul's HTTP API, which Weft also serves."""

from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

from registry.acl.rules import normalize_rules
from registry.acl.templates import GLOBAL_MANAGEMENT_ID, GLOBAL_READ_ONLY_ID
from registry.catalog.tables.acl_tokens import ANONYMOUS_ACCESSOR
from registry.identity.login_rules import normalize_config
from weft.answers import Json
from weft.kernel.timestamps import rfc3339

from .. import external
from ..compare import fingerprint
from ..plan import Key, compact
from ..validation import normalize_entry
from .overlay import preserve_bridge_parts, without_bridge

GRANTS = ("Policies", "Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies")


class Table(NamedTuple):
    listing: str
    path: str
    id: str  # the field whose value is appended to `path`
    fields: tuple[str, ...]  # the fields that carry over
    detail: str = ""  # a field that the listing may lack


TABLES = {
    "policy": Table(
        "/v1/acl/policies", "/v1/acl/policy", "ID", ("Name", "Description", "Rules", "Datacenters"), "Rules"
    ),
    "role": Table("/v1/acl/roles", "/v1/acl/role", "ID", ("Name", "Description", *GRANTS)),
    "token": Table(
        "/v1/acl/tokens",
        "/v1/acl/token",
        "AccessorID",
        ("AccessorID", "SecretID", "Description", "Local", "ExpirationTime", *GRANTS),
        "SecretID",
    ),
    "auth-method": Table(
        "/v1/acl/auth-methods",
        "/v1/acl/auth-method",
        "Name",
        ("Name", "Type", "DisplayName", "Description", "MaxTokenTTL", "Config"),
        "Config",
    ),
    "binding-rule": Table(
        "/v1/acl/binding-rules",
        "/v1/acl/binding-rule",
        "ID",
        ("AuthMethod", "Selector", "BindType", "BindName", "BindVars", "Description"),
    ),
    "query": Table("/v1/query", "/v1/query", "ID", ("Name", "Token", "Template", "Service", "DNS")),
    "key": Table("/v1/kv/", "/v1/kv", "Key", ("Key", "Flags", "Value")),
    external.KIND: Table("/v1/catalog/nodes", "/v1/catalog/register", "", ("Node", "Service", "Checks")),
}
"""The API paths and fields of each kind of object, other than config entries, that a migration copies."""
ACL_KINDS = tuple(kind for kind, table in TABLES.items() if table.path.startswith("/v1/acl/"))


class Request(NamedTuple):
    method: str
    path: str
    query: Mapping[str, object]
    body: Json | None = None


def key_of(kind: str, row: Json) -> Key:
    """Identifies an API object by its name or content, because ids differ between two registries."""
    if kind == external.KIND:
        return Key(kind, external.name_of(row))
    if kind == "binding-rule":
        return Key(kind, f"{row['AuthMethod']}/{fingerprint(normalize_row(kind, row))[:12]}")
    return Key(kind, row.get("Name") or (row[TABLES[kind].id] if kind in TABLES else kind))


def is_built_in(row: Json) -> bool:
    is_bare = row.get("AccessorID") == ANONYMOUS_ACCESSOR and not any(map(row.get, GRANTS))
    return is_bare or row.get("ID") in (GLOBAL_MANAGEMENT_ID, GLOBAL_READ_ONLY_ID)


def normalize_row(kind: str, row: Json) -> Json:
    """Returns the canonical form of an object whose kind is in TABLES. Raises WeftError if it is invalid."""
    if kind == external.KIND:
        return external.registration(row)
    body: Json = compact({name: row.get(name) for name in TABLES[kind].fields})
    for links in body.keys() & {"Policies", "Roles"}:
        body[links] = [{"Name": link["Name"]} for link in body[links]]
    for policy in body.get("TemplatedPolicies", ()):
        policy.pop("TemplateID", None)
        if variables := policy.get("TemplateVariables"):
            policy["TemplateVariables"] = {"Name": variables.get("name") or variables["Name"]}
    for grants in body.keys() & GRANTS:
        body[grants] = sorted(body[grants], key=fingerprint)
    if "ExpirationTime" in body:
        body["ExpirationTime"] = rfc3339(datetime.fromisoformat(body["ExpirationTime"]), zone="+00:00")
    if "Rules" in body:
        body["Rules"] = normalize_rules(body["Rules"])
    if "Config" in body:
        body["Config"] = normalize_config(body["Config"])
    if body.get("MaxTokenTTL") == "0s":
        del body["MaxTokenTTL"]
    if kind == "query":
        # Restore empty values, which `compact` drops but queries match on.
        for name in ("NodeMeta", "ServiceMeta"):
            if pairs := row["Service"].get(name):
                body["Service"][name] = pairs
    return body


def normalize_rows(rows: Mapping[Key, Json]) -> dict[Key, Json]:
    """Returns Weft's user-written objects in canonical form, so that they can be compared with a plan."""
    bodies = {}
    for key, row in rows.items():
        if key.kind not in TABLES:
            if own := without_bridge(row):
                bodies[key] = normalize_entry(own)
        elif not is_built_in(row):
            bodies[key] = normalize_row(key.kind, row)
    return bodies


def write_request(key: Key, body: Json, old: Json) -> Request:
    """Returns the request that writes `body` over `old`, the stored object or {}. Not for KV keys."""
    if key.kind not in TABLES:
        cas = {"cas": old.get("ModifyIndex", 0)}
        return Request("PUT", "/v1/config", cas, preserve_bridge_parts(body, old))
    table = TABLES[key.kind]
    if old and table.id:
        cas = {} if key.kind == "query" else {"cas": old.get("ModifyIndex", 0)}
        return Request("PUT", f"{table.path}/{old[table.id]}", cas, body)
    return Request("POST" if key.kind == "query" else "PUT", table.path, {}, body)
