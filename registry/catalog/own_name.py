"""Hides a supervised sidecar's tags and metadata when the catalog lists it under its own name. Sans-IO.

A supervisor, such as `weft run`, registers its sidecar with the application's tags and metadata, for Connect
queries and subsets. But a router or a scraper that selects services by them must not find a second service,
at a port that takes only mutual TLS.
"""

from typing import TYPE_CHECKING

from weft.protocol.supervised import SUPERVISED_KEY

from .rows import with_values

if TYPE_CHECKING:
    from .tables.services import Service

MARK = f'{{"{SUPERVISED_KEY}":true}}'.encode()  # as a stored Config, whose JSON is canonical


def is_supervised_sidecar(row: Service) -> bool:
    return row.proxy is not None and MARK[1:-1] in row.proxy.config_json


def under_own_name(row: Service) -> Service:
    return with_values(row, tags=(), meta={}, indexes=row.indexes) if is_supervised_sidecar(row) else row
