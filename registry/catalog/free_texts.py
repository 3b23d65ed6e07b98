"""Sans-IO. Finds the addresses and keys of a row that 0.5.0 refused, for its logs."""

from weft.pb.catalog.v1.state_pb2 import Node, Service

from .rules import META_KEY, is_host


def free_text_in(row: Node | Service) -> str:
    """Returns the field that has such a text, in the words of a refusal, or ""."""
    if isinstance(row, Node):
        if not all(map(META_KEY.fullmatch, row.meta)):
            return "Meta with any sign in a key"
        tagged = list(row.tagged_addresses.values())
    else:
        if row.address and not is_host(row.address):
            return "Address with another text than a host"
        tagged = [at.address for at in row.tagged_addresses.values()]
    return "" if all(map(is_host, filter(None, tagged))) else "TaggedAddresses with another text than a host"
