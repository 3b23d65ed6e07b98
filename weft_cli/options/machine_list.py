"""The flags that name the services and gateways on a machine's allowlist, as in `weft machine add`."""

from collections.abc import Sequence

import click
from click.decorators import FC

from weft.protocol.machines import gateway_entry, split_entry

from .redirect import validate_service_name

GATEWAY_ROLES = {
    "mesh": "mesh-gateway",
    "ingress": "ingress-gateway",
    "api": "api-gateway",
    "egress": "terminating-gateway",
}
"""The kind of gateway for each ROLE of `--gateway ROLE=NAME`."""


def gateway_option(function: FC) -> FC:
    return click.option(
        "--gateway",
        "gateways",
        multiple=True,
        metavar="ROLE[=NAME]",
        help="A gateway. ROLE is mesh, ingress, api or egress, and NAME its --service, if it has one.",
    )(function)


def parse_entries(services: Sequence[str], gateways: Sequence[str], label: str) -> list[str]:
    """Returns the entries, each once. `label` names the services' flag or argument. Raises BadParameter.

    `services` may also hold a gateway as the lists and refusals spell it.
    """
    for service in services:
        validate_service_name(split_entry(service)[1], label)
    return list(dict.fromkeys([*services, *map(_parse_gateway, gateways)]))


def _parse_gateway(text: str) -> str:
    role, equals, name = text.partition("=")
    kind = GATEWAY_ROLES.get(role)
    if kind is None:
        raise click.BadParameter(
            f"{text[:80]!r}: the role must be one of {', '.join(GATEWAY_ROLES)}", param_hint="--gateway"
        )
    return gateway_entry(kind, validate_service_name(name, "--gateway") if equals else kind)
