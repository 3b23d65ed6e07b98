"""Sans-IO. The words for an application that listens beyond loopback, where no intention guards it."""

from collections.abc import Mapping, Sequence

from weft.kernel.addresses import port_of

_FIREWALL_RULE = (
    "nft 'add table inet mesh_only; add chain inet mesh_only input {{ type filter hook input priority 0; }}; "
    "add rule inet mesh_only input iif != lo tcp dport {{ {ports} }} reject'"
)


def describe(addresses: Sequence[str], spellings: Mapping[int, str] | None = None) -> str:
    """`spellings` has the ports that --port does not give as a number, such as `env:PORT`."""
    flags = " ".join(f"--public-port {(spellings or {}).get(port, port)}" for port in _ports(addresses))
    return (
        f"listens on {', '.join(addresses)}, where other machines can bypass its intentions; "
        f"bind it to 127.0.0.1, or pass {flags} and guard the port with a firewall"
    )


def refusal(addresses: Sequence[str], spellings: Mapping[int, str] | None = None) -> str:
    rule = _FIREWALL_RULE.format(ports=", ".join(map(str, _ports(addresses))))
    return f"the application {describe(addresses, spellings)}: {rule}"


def _ports(addresses: Sequence[str]) -> list[int]:
    return sorted(set(map(port_of, addresses)))
