"""The DNS options of `weft dev`, `weft server` and `weft agent`."""

import ipaddress
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.kernel.errors import ConfigError
from weft.kernel.files import read_token

from .basic import parse_seconds

if TYPE_CHECKING:
    from registry.dns.names import Aliases
    from registry.dns.settings import DnsSettings

OFF = -1
PORT = 53  # a recursor's default port
TTL_S_MAX = 2**31 - 1  # RFC 2181, 8
_ALIAS = re.compile(r"(\w[\w.-]*?)\.?(?:=([\w.-]+(?:@[\w-]+)?))?", re.ASCII)


def _parse_recursor(text: str) -> tuple[str, int]:
    """Parses `address`, `address:port` or `[v6]:port`."""
    host, port = text, str(PORT)
    if text.count(":") == 1 or "]:" in text:
        host, _, port = text.rpartition(":")
    try:
        ip = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        raise click.BadParameter(f"{text!r}: must be an IP address or address:port") from None
    if not (port.isascii() and port.isdigit() and 1 <= int(port) <= 65535):
        raise click.BadParameter(f"{text!r}: the port must be 1 to 65535")
    return str(ip), int(port)


def _parse_recursors(
    _context: click.Context, _option: click.Parameter, texts: tuple[str, ...]
) -> tuple[tuple[str, int], ...]:
    from registry.dns.limits import RECURSORS_MAX

    if len(texts) > RECURSORS_MAX:
        raise click.BadParameter(f"specify at most {RECURSORS_MAX} recursors")
    return tuple(dict.fromkeys(map(_parse_recursor, texts)))


def parse_aliases(texts: Sequence[str], flag: str) -> Aliases:
    """Parses aliases of the form `HOST=SERVICE`. `HOST` alone means `HOST=HOST`. Raises BadParameter."""
    import dns.exception
    import dns.name

    from registry.dns.names import virtual_name

    aliases: dict[dns.name.Name, dns.name.Name] = {}
    for text in texts:
        match = _ALIAS.fullmatch(text)
        if not match:
            raise click.BadParameter(f"{text[:80]!r}: must be HOST=SERVICE", param_hint=flag)
        try:
            host = dns.name.from_text(match[1])
            virtual = virtual_name(match[2] or match[1])
        except dns.exception.DNSException as error:
            raise click.BadParameter(f"{text[:80]!r}: {error}", param_hint=flag) from None
        if aliases.setdefault(host, virtual) != virtual:
            raise click.BadParameter(f"{match[1]} is mapped to two services; keep one", param_hint=flag)
    return aliases


def _parse_ttl(_context: click.Context, _option: click.Parameter, text: str) -> int:
    ttl_s = parse_seconds(text)
    if not 0 <= ttl_s <= TTL_S_MAX or ttl_s != int(ttl_s):
        raise click.BadParameter("must be whole seconds, such as 10s")
    return int(ttl_s)


_OPTIONS = (
    click.option(
        "--dns-port",
        type=click.IntRange(OFF, 65535),
        default=8600,
        show_default=True,
        metavar="PORT",
        help="Port for DNS over UDP and TCP; 0 picks a free port, -1 disables DNS.",
    ),
    click.option(
        "--dns-recursor",
        multiple=True,
        callback=_parse_recursors,
        metavar="ADDRESS[:PORT]",
        help="Forward queries outside the domains consul. and weft. to this resolver. Without a recursor, "
        "Weft refuses them. May be repeated.",
    ),
    click.option(
        "--dns-alias",
        multiple=True,
        metavar="HOST[=SERVICE]",
        help="Answer the name HOST with the virtual address of SERVICE, which defaults to HOST. May be "
        "repeated.",
    ),
    click.option(
        "--dns-token-file",
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="DNS answers contain only what this token may read.  "
        "[default: an agent's default token, or else the anonymous token]",
    ),
)
_CHOICES = (
    click.option(
        "--dns-only-passing",
        is_flag=True,
        help="Omit instances with a warning from DNS answers. Critical instances are always omitted.",
    ),
    click.option(
        "--dns-node-ttl",
        default="0s",
        show_default=True,
        callback=_parse_ttl,
        metavar="DURATION",
        help="How long resolvers may cache the address of a node.",
    ),
    click.option(
        "--dns-service-ttl",
        default="0s",
        show_default=True,
        callback=_parse_ttl,
        metavar="DURATION",
        help="How long resolvers may cache the instances of a service.",
    ),
)


def dns_options(command: FC) -> FC:
    return _add_options((*_OPTIONS, *_CHOICES), command)


def agent_dns_options(command: FC) -> FC:
    return _add_options(_OPTIONS, command)


def _add_options(options: Sequence[Callable[[FC], FC]], command: FC) -> FC:
    for option in reversed(options):
        command = option(command)
    return command


def dns_settings(params: Mapping[str, Any]) -> DnsSettings | None:
    """Builds the DNS server's settings from the command's options, or returns None if DNS is off.

    Raises ConfigError for conflicting options.
    """
    from registry.dns.answer import AnswerOptions
    from registry.dns.settings import DnsSettings, Recursor

    port = params["dns_port"]
    file = params["dns_token_file"]
    recursors = tuple(Recursor(*address) for address in params["dns_recursor"])
    if port == OFF:
        return None
    if any(
        recursor.port == port and ipaddress.ip_address(recursor.host).is_loopback for recursor in recursors
    ):
        raise ConfigError(f"--dns-recursor 127.0.0.1:{port} is this DNS server itself; use another resolver")
    return DnsSettings(
        port=port,
        choices=AnswerOptions(
            only_passing=params.get("dns_only_passing", False),
            node_ttl_s=params.get("dns_node_ttl", 0),
            service_ttl_s=params.get("dns_service_ttl", 0),
            aliases=parse_aliases(params.get("dns_alias", ()), "--dns-alias"),
        ),
        recursors=recursors,
        token=read_token(file) if file else "",
    )
