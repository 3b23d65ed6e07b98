"""Names of things in other clusters, as registry, sidecars and gateways spell them. Sans-IO."""

import hashlib

_GROUP = "group:"  # no peer's name contains a colon

HOLDING_PEERS = "X-Weft-Peers"
"""The header that lists the peers which may hold the ACL object that a request has changed."""


def qualified(name: str, peer: str) -> str:
    """Returns `name@peer`, or just `name` if `peer` is "" (our own cluster). No mesh name contains `@`."""
    return f"{name}@{peer}" if peer else name


def split_qualified(text: str) -> tuple[str, str]:
    name, _, peer = text.partition("@")
    return name, peer


def format_source(name: str, peer: str = "", group: str = "") -> str:
    """The source of an intention: `web`, `web@east`, or `web@group:shops` for a sameness group."""
    return qualified(name, _GROUP + group if group else peer)


def split_source(text: str) -> tuple[str, str, str]:
    """Splits an intention's source into (name, peer, sameness group). An absent part is ""."""
    name, place = split_qualified(text)
    group = place.removeprefix(_GROUP) if place.startswith(_GROUP) else ""
    return name, "" if group else place, group


def cluster_sni(trust_domain: str) -> str:
    """The SNI suffix that all instances of a cluster share."""
    return f"{_hash_label(trust_domain)}.weft"


def instance_sni(trust_domain: str, instance_key: str) -> str:
    """Returns an instance's SNI. `instance_key` is its key in its home cluster."""
    return f"{_hash_label(instance_key)}.{cluster_sni(trust_domain)}"


def target_sni(trust_domain: str, target_id: str) -> str:
    """Returns the SNI for any healthy instance of a target. `target_id` is its id in its home cluster."""
    return instance_sni(trust_domain, f"\0{target_id}")


def server_name(datacenter: str) -> str:
    """The DNS name that all servers of a datacenter share."""
    return f"server.{datacenter}.weft"


def tunnel_name(address: str) -> str:
    """Returns an alias for `address`, which a server dials through its mesh gateway. The real address might
    match the `no_proxy` variable and so bypass the gateway."""
    return f"{_hash_label(address)}.tunnel.weft"


def _hash_label(text: str) -> str:
    """Hashes the text, because a DNS label has at most 63 characters and ignores case."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]
