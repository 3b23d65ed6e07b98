"""Warns if a folder names its cluster as a peer by a name that the servers do not take for their own."""

import re
from collections.abc import Sequence

from weft.answers.config import Finding
from weft.api_client.client import ApiClient

from .files import EntryFile


def cluster_name_warnings(api: ApiClient, files: Sequence[EntryFile]) -> list[Finding]:
    """The servers turn `Peer = "west"` into a local reference only if their datacenter is west."""
    names_cluster = re.compile(rf'("peer":"|@){re.escape(api.cluster)}"'.encode(), re.IGNORECASE)
    if not api.cluster or not any(names_cluster.search(file.body) for file in files):
        return []
    datacenter = api.get("/v1/catalog/datacenters")[0].lower()
    if api.cluster.lower() == datacenter:
        return []
    text = f"the peer {api.cluster} is not this cluster, whose datacenter is {datacenter}"
    return [{"Text": f"{text}; name local services without a peer"}]
