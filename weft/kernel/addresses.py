"""Formats and splits network addresses. An IPv6 host needs brackets if a port may follow it. Sans-IO."""

import re
from ipaddress import ip_address

_NAME = re.compile(r"[\w.-]{1,253}", re.ASCII)  # Docker Compose allows "_" in a host's name


def bracket_host(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def join_host_port(host: str, port: int | str) -> str:
    return f"{bracket_host(host)}:{port}"


def host_of(address: str) -> str:
    """The host of a well-formed `host:port`, without brackets."""
    return address.rpartition(":")[0].strip("[]")


def port_of(address: str) -> int:
    """The port of a well-formed `host:port`, or 0 for an empty address."""
    return int(address.rpartition(":")[2] or 0)


def split_host_port(text: str, *, lowest_port: int = 1) -> tuple[str, int]:
    """Splits `host:port`, `[v6]:port` or `:port`, and validates only the port. Raises ValueError."""
    host, port = split_authority(text)
    if not (port.isascii() and port.isdigit() and lowest_port <= int(port) < 65536):
        raise ValueError(text)
    return host, int(port)


def parse_address(text: str, default_port: int | None = None, *, lowest_port: int = 1) -> tuple[str, int]:
    """Parses a user's `host:port` or `[v6]:port`, and normalises an IP address. Raises ValueError.

    With `default_port`, a host alone will do.
    """
    if default_port is not None and (":" not in text or is_ip(text.strip("[]"))):
        host = text.strip("[]")
        port = default_port
    else:
        host, port = split_host_port(text, lowest_port=lowest_port)
    return host if _NAME.fullmatch(host) else str(ip_address(host)), port


def split_authority(text: str) -> tuple[str, str]:
    """Splits a host from its optional port, and validates neither. Misplaced brackets leave both empty."""
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        return (host, rest[1:]) if bracket and rest[:1] in ("", ":") else ("", "")
    host, _, port = text.partition(":")
    return host, port


def is_ip(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_ipv6(host: str) -> bool:
    return ":" in host and is_ip(host)


def is_loopback_ip(host: str) -> bool:
    return is_ip(host) and ip_address(host).is_loopback


def is_loopback(host: str) -> bool:
    return host == "localhost" or is_loopback_ip(host)
