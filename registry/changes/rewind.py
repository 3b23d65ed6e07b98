"""Puts earlier versions of config entries back into a state, to compare that with the present one."""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import orjson

from weft.answers import Json
from weft.kernel.steps import Steps
from weft.protocol.peers import format_source

from ..catalog.cross_table.entry_sets import Write, stage_writes
from ..catalog.cross_table.entry_versions import encode_version
from ..catalog.schema import new_draft
from ..catalog.state import State
from ..config_entries.kinds import decode_entry
from ..config_entries.schema import canonical_json
from ..discovery_chain.chain import EntryKey
from ..errors import CommandRefused


class Version(NamedTuple):
    """An entry as the history keeps it. With `source`, only that intention of it counts."""

    key: EntryKey
    body: bytes
    source: str = ""


def rewind(state: State, versions: Iterable[Version]) -> Steps[State | None]:
    """Returns None if today's other entries do not go with these versions."""
    documents = dict[EntryKey, Json]()
    for key, body, source in versions:
        if source:
            present = documents.get(key) or orjson.loads(encode_version(state, key) or body or b"{}")
            others = [row for row in present.get("Sources", ()) if _source_of(row) != source]
            present["Sources"] = [*others, *filter(None, [source_in(body, source)])]
            documents[key] = present
        else:
            documents[key] = orjson.loads(body or b"{}")
        yield
    draft = new_draft(state, state.index + 1, state.time_ms)
    with suppress(CommandRefused):
        writes = []
        for key, document in documents.items():
            writes.append(_write_of(key, document))
            yield
        if not (yield from stage_writes(draft, writes)):
            return draft.state
    return None


def source_in(body: bytes, source: str) -> Json | None:
    """Returns one intention of a service-intentions entry."""
    rows: list[Json] = orjson.loads(body or b"{}").get("Sources", [])
    return next((row for row in rows if _source_of(row) == source), None)


def _source_of(row: Json) -> str:
    return format_source(row["Name"], row.get("Peer", ""), row.get("SamenessGroup", ""))


def _write_of(key: EntryKey, document: Json) -> Write:
    has_lost_last_source = document.get("Sources") == [] and "JWT" not in document
    if not document or has_lost_last_source:
        return Write(key)
    body = canonical_json(document)
    return Write(key, decode_entry(body), body)
