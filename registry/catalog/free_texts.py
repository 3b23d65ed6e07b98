"""Sans-IO. Finds the addresses and keys of a row that 0.5.0 refused, in old logs and beside its servers."""

from weft.pb.catalog.v1.state_pb2 import Node, Service

from .rules import META_KEY, host_in, is_host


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


def drop_free_texts(node: Node, service: Service) -> None:
    for key in [key for key in node.meta if not META_KEY.fullmatch(key)]:
        del node.meta[key]
    for tag in [tag for tag, text in node.tagged_addresses.items() if text and not is_host(text)]:
        del node.tagged_addresses[tag]
    for tag in [
        tag for tag, at in service.tagged_addresses.items() if at.address and not is_host(at.address)
    ]:
        del service.tagged_addresses[tag]
    service.address = host_in(service.address)
