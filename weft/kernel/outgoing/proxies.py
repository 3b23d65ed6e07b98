"""Reads the variables that name a forward proxy, as curl and Go do. Sans-IO."""

import re
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import unquote_to_bytes

from ..addresses import is_ip, is_loopback, join_host_port, split_authority
from ..errors import ConfigError

# `http_proxy` is for http URLs. Outside traffic has these only on loopback, which no proxy can reach.
VARIABLES = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")
PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class Proxy:
    """A proxy that takes CONNECT requests. Its `str` and `repr` hold no credentials."""

    variable: str
    scheme: str
    host: str
    port: int
    headers: Mapping[str, str] = field(repr=False)

    def __str__(self) -> str:
        return f"the proxy {join_host_port(self.host, self.port)}"

    def refusal(self, target: str, status: int) -> str:
        """Returns the error message for a CONNECT to `target` that the proxy has answered with `status`.

        The proxy's own text is left out, because it may repeat the credentials.
        """
        if status in (401, 407):  # tinyproxy answers a wrong password with 401
            remedy = "check the user and password" if self.headers else "add user:password@ to its address"
            return f"{self} requires authentication (status {status}): {remedy} in {self.variable}"
        verb, remedy = ("cannot reach", "check the host") if status >= 500 else ("refuses", "allow it there")
        return f"{self} {verb} {target} (status {status}): {remedy}, or add it to no_proxy"

    def failure(self, cause: str) -> str:
        return f"{self} is unusable ({cause}): check {self.variable}"


def proxy_for(host: str, port: int, environment: Mapping[str, str]) -> Proxy | None:
    """The proxy for HTTPS to a host, or None for a direct connection. Raises ConfigError."""
    variable = next((name for name in VARIABLES if environment.get(name, "").strip()), None)
    host = host.lower().removesuffix(".")
    if variable is None or is_loopback(host):
        return None
    exempt = environment.get("no_proxy") or environment.get("NO_PROXY", "")
    if any(_matches(pattern, host, port) for pattern in exempt.lower().replace(",", " ").split()):
        return None
    return _parse(variable, environment[variable].strip())


def _parse(variable: str, text: str) -> Proxy:
    """Parses the proxy URL `text` from the environment variable `variable`. Raises ConfigError.

    `urlsplit` would cut a password at an unescaped `/`, `#` or `?`, and quote it in its errors.
    """
    prefix = re.match(r"(\w+)://", text)
    scheme, rest = (prefix[1].lower(), text[prefix.end() :]) if prefix else ("http", text)
    credentials, _, address = rest.rpartition("@")
    host, port = split_authority(address.partition("/")[0])
    is_valid = (is_ip(host) or re.fullmatch(r"[\w.-]+", host)) and re.fullmatch(r"[0-9]{0,5}", port)
    if scheme not in PORTS or not is_valid or not 0 < int(port or 1) < 65536:
        raise ConfigError(f"{variable} names no HTTP proxy: write http://[user:password@]host:port")
    headers = {}
    if credentials:
        user, _, password = credentials.encode(errors="surrogateescape").partition(b":")
        secret = b64encode(unquote_to_bytes(user + b":" + password)).decode()
        headers["Proxy-Authorization"] = f"Basic {secret}"
    return Proxy(variable, scheme, host, int(port or PORTS[scheme]), headers)


def _matches(entry: str, host: str, port: int) -> bool:
    """Whether one entry of `no_proxy` covers the host. An IP or CIDR entry matches no host name."""
    name, only_port = (entry, "") if "/" in entry or is_ip(entry) else split_authority(entry)
    if only_port not in ("", str(port)):
        return False
    if name == "*":
        return True
    if is_ip(host):
        try:
            return ip_address(host) in ip_network(name, strict=False)
        except ValueError:
            return False
    domain = name.removeprefix("*").strip(".")
    return bool(domain) and f".{host}".endswith(f".{domain}")
