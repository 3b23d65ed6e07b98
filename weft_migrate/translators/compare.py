"""Compares the plan of a migration with what a registry holds, and orders the writes."""

import hashlib
from collections.abc import Mapping
from typing import NamedTuple

from registry.config_entries.schema import canonical_json
from weft.answers import Json

from .plan import Key

WRITE_ORDER = (
    *("policy", "role", "token", "auth-method", "binding-rule", "mesh", "proxy-defaults", "service-defaults"),
    *("jwt-provider", "sameness-group", "service-intentions"),
    *("service-resolver", "service-splitter", "service-router"),
)
"""The kinds to write first, since others depend on them. Intentions precede routes, which expose services."""
_WRITE_ONLY = {"inline-certificate": "PrivateKey", "query": "Token"}  # the API never returns these fields
_CLIENT_SECRET = "oidcclientsecret"  # nor this key of an auth method's Config


class Change(NamedTuple):
    key: Key
    fields: tuple[str, ...]  # the fields that differ; empty if the registry lacks the item


class KindSummary(NamedTuple):
    kind: str
    planned: int
    stored: int
    planned_hash: str
    stored_hash: str


def write_order(key: Key) -> tuple[int, Key]:
    return WRITE_ORDER.index(key.kind) if key.kind in WRITE_ORDER else len(WRITE_ORDER), key


def diff_items(planned: Mapping[Key, Json], stored: Mapping[Key, Json]) -> list[Change]:
    result = []
    for key in sorted(planned, key=write_order):
        if key not in stored:
            result.append(Change(key, ()))
            continue
        new = _without_write_only(key, planned[key])
        old = _without_write_only(key, stored[key])
        if new != old:
            result.append(
                Change(key, tuple(sorted(name for name in new | old if new.get(name) != old.get(name))))
            )
    return result


def summarize_kinds(planned: Mapping[Key, Json], stored: Mapping[Key, Json]) -> list[KindSummary]:
    kinds: dict[str, list[Key]] = {}
    for key in sorted(planned, key=write_order):
        kinds.setdefault(key.kind, []).append(key)
    return [
        KindSummary(
            kind, len(keys), sum(key in stored for key in keys), _hash(keys, planned), _hash(keys, stored)
        )
        for kind, keys in kinds.items()
    ]


def fingerprint(value: object) -> str:
    return hashlib.sha256(canonical_json(value)).hexdigest()[:16]


def _hash(keys: list[Key], items: Mapping[Key, Json]) -> str:
    hashes = [(key.name, fingerprint(_without_write_only(key, items[key]))) for key in keys if key in items]
    return fingerprint(hashes)


def _without_write_only(key: Key, body: Json) -> Json:
    if key.kind == "auth-method":
        config = {
            name: value for name, value in body.get("Config", {}).items() if name.lower() != _CLIENT_SECRET
        }
        return body | {"Config": config}
    return {name: value for name, value in body.items() if name != _WRITE_ONLY.get(key.kind)}
