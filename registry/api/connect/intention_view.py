"""Intentions as JSON. The keys, their order and the use of null follow Consul."""

from weft.answers import intentions as answers
from weft.answers import omit_empty
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.tables.intentions import Intention
from ...config_entries.schema import to_document
from ...intentions.precedence import precedence


def render_intention(row: Intention) -> answers.Intention:
    shown: answers.Intention = {
        "Permissions": list(map(to_document, row.permissions)) if row.permissions_json else [],
        "ID": row.id,
        "Description": row.description,
        "SourceNS": "default",
        "SourceName": row.source_name,
        "SourcePeer": row.source_peer,
        "SourceSamenessGroup": row.source_group,
        "SourcePartition": "default",
        "DestinationNS": "default",
        "DestinationName": row.destination,
        "DestinationPartition": "default",
        "SourceType": "consul",
        "Action": row.action,
        "Meta": dict(sorted(row.meta.items())) if row.meta else None,
        "Precedence": precedence(row),
        "CreatedAt": rfc3339_ms(row.created_ms),
        "UpdatedAt": rfc3339_ms(row.updated_ms),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    return omit_empty(shown, "Permissions", "SourcePeer", "SourceSamenessGroup")
