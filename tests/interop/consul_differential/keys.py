"""Requests for keys, sessions, locks and transactions, and blocking queries."""

from .compare import Differential, by
from .sides import NODE

NOBODY = "00000000-0000-0000-0000-000000000009"
KEYS = "a d/ d/x d/y/z d2 sp%20ace pl+us q%3Fm per%25cent %C3%BC e%2Fs a.b/..c t%09ab semi;colon"
READS = """
    a a?raw a?raw=false empty empty?raw bin f form none none?raw d d/ d?recurse d/?recurse d/?recurse=false
    d/?keys d?keys&separator=/ d/?keys&separator=/ ?keys ?keys&separator=/ none?keys none?recurse
    d/?keys&recurse d/?recurse&raw /a d//x a?stale a?consistent a?cached
"""


def keys(both: Differential) -> None:
    for key in (*KEYS.split(), "", "f?flags=18446744073709551615", "f?flags=-1"):
        both.put(f"kv/{key}", "v")
    both.put("kv/empty")
    both.put("kv/bin", bytes(range(256)))
    both.put("kv/form", "a=b&cas=5", headers={"Content-Type": "application/x-www-form-urlencoded"})
    both.post("kv/a", "v")
    both.get("kv/", *(f"kv/{it}" for it in READS.split()), "kv?keys", "kv?recurse")
    for key in ("end%20", "x/./y", "k" * 3000):
        both.put(f"kv/{key}", "v")
    both.put("kv/bytes/%FF", "v")
    both.get("kv/bytes/?keys")
    for size in (512 * 1024, 512 * 1024 + 1):
        both.put("kv/big", b"x" * size)
    both.get("kv/a", keep={"modified": "ModifyIndex"})
    for target in ("a?cas=0", "a?cas=@modified@", "a?cas=@modified@", "new?cas=0", "new2?cas=5", "a?cas="):
        both.put(f"kv/{target}", "w")
    for target in ("a?cas=1", "a?cas=0", "a?cas=", "none?cas=5", "none", "", "d?recurse", "?recurse"):
        both.delete(f"kv/{target}")
    both.get("kv/?keys", "kv/?recurse")


def sessions(both: Differential) -> None:
    for body in (
        *(None, {}, {"Behavior": "odd"}, {"Node": "none"}, {"Node": "e1"}, {"Node": "e1", "Checks": []}),
        *({"TTL": it} for it in ("5s", "25h", "0s", "", 30)),
        *({"Checks": it} for it in (["none"], [], None, ["serfHealth", "nc"])),
        *({"LockDelay": it} for it in (5, "0ms", 5_000_000_000, "90s")),
        *({"NodeChecks": []}, {"ServiceChecks": [{"ID": "service:c"}]}),
        {"name": "l", "lockdelay": "1s", "ttl": "15.0s", "behavior": "delete"},
    ):
        both.put("session/create", body, keep={"session": "ID"})
        if all(side.kept["session"] != "none" for side in both.sides):
            both.get("session/info/@session@")
        both.quietly("PUT", "session/destroy/@session@")


def locks(both: Differential) -> None:
    for side in both.sides:  # sessions of earlier groups are a minute old, and any missed probe ends them
        for session in side.ask("GET", "session/list").body:
            side.ask("PUT", f"session/destroy/{session['ID']}")
    both.put("session/create", {"Name": "one", "TTL": "60s", "LockDelay": "0s"}, keep={"one": "ID"})
    both.put("session/create", {"Name": "two", "Behavior": "delete"}, keep={"two": "ID"})
    both.get("session/list", f"session/node/{NODE}", f"session/node/{NODE.upper()}", shape=by("Name"))
    both.get("session/node/none", f"session/info/{NOBODY}", "session/info/short")
    for path in ("renew/@one@", "renew/@two@", f"renew/{NOBODY}", f"destroy/{NOBODY}"):
        both.put(f"session/{path}")
    for query in (
        *("acquire=", "release=", "acquire=@one@", "acquire=@one@&flags=3", "acquire=@two@", "release=@two@"),
        *("flags=1", "release=@one@", "release=@one@", "acquire=@two@", f"acquire={NOBODY}"),
        *(f"release={NOBODY}", "acquire=@one@&cas=0"),
    ):
        both.put(f"kv/lock?{query}", "holder")
        both.get(f"kv/lock?after={query}")
    both.put("session/destroy/@two@")
    both.get("kv/lock")
    both.put("kv/lock?acquire=@one@", "holder")


def _key(verb: str, key: str, **more: object) -> dict[str, object]:
    return {"KV": {"Verb": verb, "Key": key, **more}}


def transactions(both: Differential) -> None:
    held = {"Session": "@one@"}
    node = {"Node": "tn", "Address": "10.3.0.1"}
    check = {"Node": "tn", "CheckID": "tc", "Name": "tc", "Status": "passing", "ServiceID": "ts"}

    def rows(verb: str) -> list[object]:
        service = {"Verb": verb, "Node": "tn", "Service": {"ID": "ts", "Service": "ts", "Tags": ["x" * 3000]}}
        return [
            {"Node": {"Verb": verb, "Node": node}},
            {"Service": service},
            {"Check": {"Verb": verb, "Check": check}},
        ]

    for operations in (
        *([], [{}], [_key("set", "t/a", Value="MQ==", Flags=2), _key("get", "t/a")]),
        *([_key(verb, key)] for verb in ("get", "get-tree", "check-not-exists") for key in ("t/a", "none")),
        *([_key("get-tree", "")], [_key("set", "")], [_key("odd", "t/a")], [_key("set", "t/a", Value="!")]),
        *([_key("cas", "t/a", Index=1)], [_key("cas", "t/b", Index=0)], [_key("delete-cas", "t/a", Index=1)]),
        *([_key("lock", "t/a")], [_key("unlock", "t/a")]),
        [_key("lock", "t/l", **held), _key("check-session", "t/l", **held)],
        *([_key("unlock", "t/l", **held)], [_key("unlock", "t/l", **held)]),
        *([_key("delete", "none")], [_key("delete-tree", "t/")]),
        *(rows("set"), rows("get"), rows("delete")[:1]),
    ):
        both.put("txn", operations)


def watches(both: Differential) -> None:
    for key in ("config/shop/a", "config/shop/b", "elsewhere"):
        both.quietly("PUT", f"kv/{key}", "1")
    both.blocks("kv/config/shop/a", "kv/none", "catalog/services", "health/service/web", "session/list")
    both.blocks("query", "agent/connect/ca/roots", "acl/policies", "acl/tokens")

    both.wakes("kv/config/shop/a", "PUT", "kv/config/shop/a", "2")
    both.wakes("kv/config/shop/c", "PUT", "kv/config/shop/c", "2")
    both.wakes("kv/config/application/?recurse", "PUT", "kv/config/shop/a", "3")
    both.wakes("kv/config/application/?keys", "DELETE", "kv/config/shop/b")
    both.wakes("kv/config/shop/?recurse", "DELETE", "kv/config/shop/c")
    both.moves("kv/config/shop/a", "PUT", "kv/config/shop/a", "3")
    both.moves("kv/config/shop/?keys", "PUT", "kv/elsewhere", "2")
    both.moves("kv/config/application/?recurse", "PUT", "kv/elsewhere", "3")
    both.moves("kv/config/none", "PUT", "kv/elsewhere", "4")
    both.moves("kv/config/shop/?recurse", "DELETE", "kv/config?recurse")

    new = {"Name": "new", "Check": {"TTL": "100s"}}
    both.wakes("health/service/new", "PUT", "agent/service/register", new)
    both.settle()
    both.wakes("health/service/new?passing", "PUT", "agent/check/pass/service:new")
    both.moves("health/service/new", "PUT", "agent/check/pass/service:new")
    both.moves("catalog/services", "PUT", "agent/service/register", new | {"Port": 5})
    both.wakes("health/state/critical", "PUT", "agent/check/fail/service:new")
    both.wakes("catalog/services", "PUT", "agent/service/deregister/new")
    both.wakes("catalog/nodes", "PUT", "catalog/deregister", {"Node": "e8"})
    both.wakes("session/list", "PUT", "session/create")
    both.wakes("event/list", "PUT", "event/fire/e")
    both.wakes("config/service-defaults", "PUT", "config", {"Kind": "service-defaults", "Name": "n"})
    both.wakes("acl/policies", "PUT", "acl/policy", {"Name": "late"})
