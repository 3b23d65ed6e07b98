"""The messages for an application whose port other machines can reach, bypassing its intentions. Sans-IO."""

from collections.abc import Mapping, Sequence

from weft.kernel.addresses import port_of


def describe(addresses: Sequence[str], spellings: Mapping[int, str] | None = None) -> str:
    """`spellings` has the ports that --port does not give as a number, such as `env:PORT`."""
    ports = sorted(set(map(port_of, addresses)))
    flags = " ".join(f"--public-port {(spellings or {}).get(port, port)}" for port in ports)
    return (
        f"listens on {', '.join(addresses)}, where other machines can bypass its intentions; "
        f"bind it to 127.0.0.1, or pass {flags} to serve anyone there"
    )


def refusal(addresses: Sequence[str], obstacle: str, spellings: Mapping[int, str] | None = None) -> str:
    return f"the application {describe(addresses, spellings)}. Weft cannot close the port, because {obstacle}"


def holding_back(obstacle: str) -> str:
    return (
        f"its port is open to other machines, and Weft cannot close it, because {obstacle}; "
        "bind it to 127.0.0.1, or pass --public-port"
    )
