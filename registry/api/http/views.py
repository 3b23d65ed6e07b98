"""Intentions as JSON. The keys, their order and the use of null follow Consul."""

from collections.abc import Mapping
from typing import Any

from weft.kernel.timestamps import rfc3339_ms

from ...catalog.tables.intentions import Intention
from ...config_entries.schema import to_document
from ...intentions.precedence import precedence

Json = dict[str, Any]


def render_intention(row: Intention) -> Json:
    permissions = {"Permissions": [to_document(it) for it in row.permissions]} if row.permissions_json else {}
    return {
        **permissions,
        "ID": row.id,
        "Description": row.description,
        "SourceNS": "default",
        "SourceName": row.source_name,
        **({"SourcePeer": row.source_peer} if row.source_peer else {}),
        **({"SourceSamenessGroup": row.source_group} if row.source_group else {}),
        "SourcePartition": "default",
        "DestinationNS": "default",
        "DestinationName": row.destination,
        "DestinationPartition": "default",
        "SourceType": "consul",
        "Action": row.action,
        "Meta": _sort_by_key(row.meta) or None,
        "Precedence": precedence(row),
        "CreatedAt": rfc3339_ms(row.created_ms),
        "UpdatedAt": rfc3339_ms(row.updated_ms),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


def _sort_by_key(pairs: Mapping[str, str]) -> dict[str, str]:
    return dict(sorted(pairs.items()))
