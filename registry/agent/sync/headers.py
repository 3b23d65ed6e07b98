"""Separates end-to-end headers from hop-by-hop headers (RFC 9110, 7.6.1). Sans-IO."""

from multidict import CIMultiDict, MultiMapping

HOP_BY_HOP = frozenset(
    (
        *("connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection"),
        *("te", "trailer", "transfer-encoding", "upgrade"),
    )
)


def strip_hop_by_hop(headers: MultiMapping[str], left_out: frozenset[str] = HOP_BY_HOP) -> CIMultiDict[str]:
    if "Connection" in headers:
        left_out |= {
            name.strip().lower() for value in headers.getall("Connection") for name in value.split(",")
        }
    return CIMultiDict([header for header in headers.items() if header[0].lower() not in left_out])
