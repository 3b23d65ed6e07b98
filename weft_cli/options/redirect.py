"""The options that `weft redirect`, `weft run` and `weft sidecar` share for a transparent proxy."""

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.protocol.ports import without_port

from .basic import parse_pair

if TYPE_CHECKING:
    from weft_instance.redirect.rules import Redirect

fail_open_option = click.option(
    "--fail-open",
    is_flag=True,
    help="While the sidecar is down, let connections to caught real addresses pass directly, without mTLS.",
)
dry_run_option = click.option("--dry-run", is_flag=True, help="Print the changes, and make none.")


def listener_options(function: FC) -> FC:
    function = click.option(
        "--catch-catalog/--no-catch-catalog",
        default=None,
        help="Also redirect connections to the addresses at which the catalog lists instances of the mesh, "
        "as in NAME.service.consul.  [default: only in `weft redirect on`]",
    )(function)
    function = click.option(
        "--catch",
        multiple=True,
        metavar="IP:PORT=NAME",
        help="Send redirected connections for this real address to the service NAME. May be repeated.",
    )(function)
    return click.option(
        "--redirect-port",
        type=click.IntRange(1, 65535),
        metavar="PORT",
        help="The loopback port at which the sidecar takes redirected connections, usually 15001.",
    )(function)


def validate_service_name(text: str, flag: str = "--service") -> str:
    from weft_instance.redirect.rules import SERVICE_PATTERN

    if not re.fullmatch(SERVICE_PATTERN, text):
        raise click.BadParameter(
            f"{text[:80]!r}: use 1 to 128 letters, digits, '.', '-', '_'", param_hint=flag
        )
    return text


def parse_catch_addresses(texts: Sequence[str]) -> dict[str, str]:
    """Parses the values of --catch into a map from `IP:PORT` to service. Raises BadParameter."""
    from weft.protocol.transparent import ADDRESSES_MAX, parse_real_address

    if len(texts) > ADDRESSES_MAX:
        raise click.BadParameter(f"specify at most {ADDRESSES_MAX} addresses", param_hint="--catch")
    services: dict[str, str] = {}
    for text in texts:
        address, service = parse_pair(text, "--catch", "IP:PORT=NAME")
        try:
            parse_real_address(address)
        except ValueError as error:
            raise click.BadParameter(f"{text[:80]!r}: {error}", param_hint="--catch") from None
        for part in re.split("[@/]", without_port(service), maxsplit=1):
            validate_service_name(part, "--catch")
        if services.setdefault(address, service) != service:
            raise click.BadParameter(f"{address} is mapped to two services; keep one", param_hint="--catch")
    return services


def build_redirect(service: str, port: int, params: Mapping[str, Any], slice_name: str = "") -> Redirect:
    """Builds the redirect for a systemd slice, or else for `--user`. Raises click's or Weft's UsageError."""
    from weft.protocol.transparent import parse_real_address
    from weft_instance.redirect import machine
    from weft_instance.redirect.rules import Redirect

    if params["fail_open"] and not (params["catch"] or params["catch_catalog"]):
        raise click.UsageError(
            "--fail-open needs --catch or --catch-catalog: only a sidecar can reach a virtual address"
        )
    return Redirect(
        validate_service_name(service),
        port,
        uid=0 if slice_name else machine.lookup_user(params["user"]).pw_uid,
        cgroup=machine.cgroup_of(slice_name) if slice_name else "",
        addresses=tuple(map(parse_real_address, parse_catch_addresses(params["catch"]))),
        fail_open=params["fail_open"],
        catches_catalog=bool(params["catch_catalog"]),
    )
