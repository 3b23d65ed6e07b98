"""Requests for ACLs, and the same requests by tokens with few rights or none."""

from .compare import Differential, by, nothing
from .sides import NODE

ANONYMOUS = "00000000-0000-0000-0000-000000000002"
NOBODY = "00000000-0000-0000-0000-000000000009"
RULES = f"""
    key_prefix "app/" {{ policy = "write" }}
    key "app/secret" {{ policy = "deny" }}
    service "shop" {{ policy = "write" }}
    service_prefix "pub" {{ policy = "read" }}
    node_prefix "{NODE}" {{ policy = "read" }}
    session "{NODE}" {{ policy = "write" }}
    event "allowed" {{ policy = "write" }}
"""
SPELLINGS = (
    *('{"key_prefix": {"a": {"policy": "read"}}}', '{"key": [{"a": [{"policy": "read"}]}]}'),
    *('key "a" { policy = "odd" }', 'key "a" { policy = "READ" }', 'odd "a" { policy = "read" }'),
    *('key_prefix "" { policy = "list" }', 'operator = "read"\nkeyring = "write"', "// only a comment"),
    *('service "a" { policy = "read", intentions = "write" }', 'node "" {}'),
)
READS = """
    kv/app/a kv/app/secret kv/other kv/none kv/?keys kv/app/?recurse kv/oth?recurse
    catalog/services catalog/nodes catalog/datacenters catalog/service/hidden health/service/shop
    health/service/hidden health/state/any agent/services agent/checks agent/service/hidden
    agent/health/service/name/hidden acl/token/self acl/tokens session/list query connect/intentions
    config/service-defaults operator/raft/configuration
"""


def open_dns(both: Differential) -> None:
    """DNS carries no token, so the anonymous one decides."""
    rules = "".join(f'{kind}_prefix "" {{ policy = "read" }}\n' for kind in ("service", "node", "query"))
    both.put("acl/policy", {"Name": "dns", "Rules": rules})
    both.put(f"acl/token/{ANONYMOUS}", {"Policies": [{"Name": "dns"}]}, shape=nothing)


def acls(both: Differential) -> None:
    both.put("acl/policy", {"Name": "p", "Rules": RULES}, keep={"policy": "ID"})
    both.put("acl/policy", {"Name": "p"})
    for number, text in enumerate(SPELLINGS):
        both.put("acl/policy", {"Rules": text, "Name": f"r{number}"})
    grants = {"Policies": [{"Name": "p"}], "ServiceIdentities": [{"ServiceName": "db"}]}
    both.put("acl/role", {"Name": "r", **grants}, keep={"role": "ID"})
    narrow = {"Description": "narrow", "Policies": [{"Name": "p"}]}
    both.put("acl/token", narrow, keep={"narrow": "SecretID", "accessor": "AccessorID"})
    wide = {"Description": "wide", "Roles": [{"Name": "r"}], "Local": True, "ExpirationTTL": "1h"}
    both.put("acl/token", wide, keep={"wide": "SecretID"})
    for refused in ({"Policies": [{"Name": "none"}]}, {"ExpirationTTL": "1s"}, {"SecretID": "@narrow@"}):
        both.put("acl/token", refused)
    both.put("acl/token/@accessor@/clone", {"Description": "clone"})
    both.put("acl/bootstrap")
    for path in (
        *("policy/@policy@", "role/@role@", "role/name/r", "role/name/none", "token/@accessor@", "roles"),
        *("tokens?policy=@policy@", "tokens?role=@role@", "replication", "auth-methods", "binding-rules"),
        *(f"policy/{NOBODY}", f"token/{NOBODY}"),
    ):
        both.get(f"acl/{path}", shape=by("Description"))


def _names(body: object) -> object:
    """Which rows a token sees. Their fields are compared elsewhere."""
    if isinstance(body, dict):
        return "one row" if any(key[:1].isupper() for key in body) else sorted(body)
    return len(body or "")


def rights(both: Differential) -> None:
    for key in ("app/a", "app/secret", "other"):
        both.put(f"kv/{key}", "v")
    for name in ("shop", "public", "hidden"):
        both.put("agent/service/register", {"Name": name, "Check": {"TTL": "100s"}})
    for token in ("@narrow@", "@wide@", "", NOBODY):
        both.settle()
        both.get(*READS.split(), token=token, shape=_names)
        both.get("agent/self", "agent/connect/ca/leaf/hidden", "status/leader", token=token, shape=nothing)
        for path, body in (
            *(("kv/app/b", "v"), ("session/create", None), ("event/fire/allowed", None)),
            *(("agent/check/pass/service:shop", None), ("agent/check/pass/service:hidden", None)),
            ("agent/service/register", {"Name": "shop", "ID": "shop2"}),
            ("agent/service/register", {"Name": "shop", "ID": "hidden"}),
            ("catalog/register", {"Node": "x", "Address": "10.0.0.1"}),
            ("txn", [{"KV": {"Verb": "get", "Key": "other"}}]),
            ("config", {"Kind": "service-defaults", "Name": "shop"}),
        ):
            both.put(path, body, token=token, shape=nothing)
        both.delete("kv/app/?recurse", token=token)
    both.get("kv/app/a?token=@narrow@", token="")
    for header in ("Bearer @narrow@", "Basic YTpi"):
        both.get("kv/app/a", token="", headers={"Authorization": header})
    both.delete("acl/policy/@policy@")
    both.get("acl/token/@accessor@")
    both.delete("acl/token/@accessor@")
    both.delete("acl/policy/00000000-0000-0000-0000-000000000001")
