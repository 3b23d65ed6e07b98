"""Turns `Peer = "west"` into a local reference before a folder of config entries goes to west itself.

The servers of an early 0.3.0 do not do this. They store such a reference as written, where it matches
nothing.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Any

import orjson

from weft.answers.config import Finding
from weft.kernel.errors import UsageError

from ..client.api import ApiClient
from .files import EntryFile

if TYPE_CHECKING:
    from registry.config_entries.entry import Entry


@dataclass(slots=True)
class LocalFolder:
    """A folder's config entries, rewritten for one cluster. `bodies` are in the order of the files."""

    bodies: list[bytes]
    warnings: list[Finding] = field(default_factory=list)

    def warnings_besides(self, known: Sequence[Finding]) -> list[Finding]:
        """Returns this folder's warnings, except those on a field that the server's `known` ones cover.

        A current server warns too, but only of an entry that changes.
        """
        warned = set(map(_subject, known))
        return [
            warning for warning in self.warnings if "Field" not in warning or _subject(warning) not in warned
        ]


def _subject(warning: Finding) -> tuple[object, ...]:
    return warning.get("Kind"), warning.get("Name"), warning.get("Field")


def localize(api: ApiClient, files: Sequence[EntryFile]) -> LocalFolder:
    folder = LocalFolder([file.body for file in files])
    if not any(_names_peer(file.body) for file in files):
        return folder
    datacenter = _datacenter(api)
    if api.cluster.lower() not in ("", datacenter) and any(
        _names_peer(file.body, api.cluster) for file in files
    ):
        text = f"the peer {api.cluster} is not this cluster, whose datacenter is {datacenter}"
        folder.warnings.append({"Text": f"{text}; name local services without a peer"})

    @cache
    def stored(kind: str) -> dict[str, bytes]:
        return {row["Name"]: orjson.dumps(row) for row in api.get(f"/v1/config/{kind}", consistent="")}

    for at, file in enumerate(files):
        if _names_peer(file.body, datacenter) and (entry := _parse(file.body)):
            old = _parse(stored(entry.kind).get(entry.name, b""))
            with suppress(UsageError):  # the server reports it
                body, unmatched = _translate(entry, datacenter, old)
                folder.bodies[at] = body or file.body
                folder.warnings += (_warning(entry, path, datacenter) for path in unmatched)
    return folder


def ineffective_denials(api: ApiClient, entries: Sequence[Mapping[str, Any]]) -> Iterator[tuple[str, ...]]:
    """Yields the kind, name, path and effect of each stored deny that names its own cluster as a peer."""
    denials = [
        (entry["Kind"], entry["Name"], f"Sources[{at}]", source["Peer"])
        for entry in entries
        for at, source in enumerate(entry.get("Sources") or ())
        if isinstance(source, dict) and source.get("Peer") and source.get("Action") == "deny"
    ]
    datacenter = _datacenter(api) if denials else ""
    effect = f"still denies nobody, because the peer {datacenter} is this cluster; apply its folder again"
    return ((*place, effect) for *place, peer in denials if peer == datacenter)


def _datacenter(api: ApiClient) -> str:
    return str(api.get("/v1/catalog/datacenters")[0]).lower()


def _names_peer(body: bytes, name: str = "") -> bool:
    peer = re.escape(name) or '[^"]+'
    return bool(re.search(rf'("peer":"|@){peer}"'.encode(), body, re.IGNORECASE))


def _parse(body: bytes) -> "Entry | None":
    """Parses a config entry. Returns None if `body` is empty or invalid here, for example with a newer field.

    Only the server can judge such an entry.
    """
    from registry.config_entries.api_rules import parse_client_entry

    try:
        return parse_client_entry(body) if body else None
    except UsageError:
        return None


def _translate(entry: "Entry", datacenter: str, stored: "Entry | None") -> tuple[bytes, list[str]]:
    """Rewrites the entry's references to the peer `datacenter` as local ones. Raises InvalidEntry.

    Returns the new body, or b"" if nothing changed, and the paths of the references that stay without effect.
    """
    from registry.config_entries.kinds import encode_entry
    from registry.config_entries.own_cluster import rewrite_self_references, self_references
    from registry.config_entries.service_intentions import SourceIntention

    def is_for_others(part: object) -> bool:
        return isinstance(part, SourceIntention) and (part.name, part.action) == ("*", "allow")

    local = rewrite_self_references(entry, datacenter, stored)
    paths = [path for path, part in self_references(local, datacenter) if not is_for_others(part)]
    return b"" if local == entry else encode_entry(local), paths


def _warning(entry: "Entry", path: str, datacenter: str) -> Finding:
    text = f"{path}: the peer {datacenter} is this cluster, and matches nothing here"
    text += "; name local services without a peer"
    return {"Kind": entry.kind, "Name": entry.name, "Field": path, "Text": text}
