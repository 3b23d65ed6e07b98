"""Sans-IO. Separates end-to-end headers from hop-by-hop headers (RFC 9110, 7.6.1)."""

from collections.abc import Iterable

from multidict import CIMultiDict, MultiMapping

_HOP_BY_HOP = frozenset(
    (
        *("connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection"),
        *("te", "trailer", "transfer-encoding", "upgrade"),
    )
)


def end_to_end(headers: MultiMapping[str], without: Iterable[str] = ()) -> CIMultiDict[str]:
    """Drops hop-by-hop headers, those listed in `Connection`, and those in `without` (lower case)."""
    left_out = _HOP_BY_HOP.union(without)
    if "Connection" in headers:
        left_out |= {it.strip().lower() for value in headers.getall("Connection") for it in value.split(",")}
    return CIMultiDict([it for it in headers.items() if it[0].lower() not in left_out])
