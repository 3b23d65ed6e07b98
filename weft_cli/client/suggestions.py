"""Warns of a name that the catalog lacks, and suggests a similar name."""

from collections.abc import Iterable

from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft.protocol.peers import split_qualified
from weft.protocol.similar_names import similar_name

from ..views.output import say

LOOKUP_TIMEOUT_S = 2.0
SIDECAR = "-sidecar-proxy"


def warn_unknown_services(api: ApiClient, *names: str | None, only_near: bool = False) -> None:
    """Warns of each name that is not a registered service. Such a name is no error: a service may be
    registered later or exist only as a route. `only_near` limits the warnings to likely typos, for commands
    that usually run before a service exists. The name of a sidecar gets a warning too."""
    own = [name for name in dict.fromkeys(names) if name and name != "*" and not split_qualified(name)[1]]
    if not own:
        return
    client = api.fresh_copy(LOOKUP_TIMEOUT_S)
    try:
        existing: Iterable[str] = client.get("/v1/catalog/services")
    except WeftError:
        return
    hides = " that this token may read" if client.acl_filter_hint(is_empty=not existing) else ""
    for name in own:
        if (service := name.removesuffix(SIDECAR)) != name and service in existing:
            say(f"warning: {name} is a sidecar, which goes by its service; did you mean {service}?", err=True)
        elif name not in existing and (did_you_mean(name, existing) or not only_near):
            say(f"warning: no service {name} is registered{hides}{did_you_mean(name, existing)}", err=True)


def warn_unknown_group(api: ApiClient, group: str) -> None:
    """Warns of a missing sameness group. That is no error, because the group may be written later."""
    client = api.fresh_copy(LOOKUP_TIMEOUT_S)
    try:
        existing = [entry["Name"] for entry in client.get("/v1/config/sameness-group")]
    except WeftError:
        return
    if group not in existing:
        hides = " that this token may read" if client.acl_filter_hint(is_empty=not existing) else ""
        say(f"warning: there is no sameness group {group}{hides}{did_you_mean(group, existing)}", err=True)


def did_you_mean(name: str, existing: Iterable[str]) -> str:
    near = similar_name(name, (candidate for candidate in existing if not candidate.endswith(SIDECAR)))
    return f"; did you mean {near}?" if near and name not in existing else ""
