"""Permissions for config entries. The rules are Consul's, extended to Weft's own kinds."""

from collections.abc import Iterator

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import Caller
from ...config_entries.canary import ServiceCanary
from ...config_entries.entry import Entry
from ...config_entries.routing import ServiceResolver, ServiceRouter, ServiceSplitter
from ...config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from ...config_entries.service_intentions import INTENTION_KINDS
from ...mesh.guards import all_authorizers
from ..http.operation import Rights, Sees

MAY_WRITE = Rights(
    "`intention:write` on the name for `service-intentions` and `default-intention`, `service:write` on it "
    "for the other `service-*` kinds, and `mesh:write` for the rest. A `service-*` entry also needs "
    "`service:read` on each service that it routes to"
)
SEES_READABLE = Sees("the entries that it could read one by one")


def may_access(may: Authorizer, kind: str, name: str, access: Access) -> bool:
    """Whether the token has `access` to a config entry. The ACL resource is `intention` for
    INTENTION_KINDS, `service` for the other `service-*` kinds, and `mesh` for the rest."""
    if kind in INTENTION_KINDS:
        return may.allows_intention(name, access)
    return _is_proxy_defaults_read(may, kind, access) or may.allows(*_acl_resource(kind, name), access)


def _is_proxy_defaults_read(may: Authorizer, kind: str, access: Access) -> bool:
    """Whether a token with any service:write is reading proxy-defaults, which Envoy's bootstrap needs."""
    return kind == ProxyDefaults.KIND and access is Access.READ and may.allows_any("service", Access.WRITE)


def may_access_any(may: Authorizer, kind: str, access: Access = Access.WRITE) -> bool:
    if kind in INTENTION_KINDS:
        return may.allows_any_intention(access)
    if _acl_resource(kind, "")[0] == "service":
        return may.allows_any("service", access)
    return may_access(may, kind, "", access)


def require_access(caller: Caller, kind: str, name: str, access: Access) -> None:
    if kind in INTENTION_KINDS:
        caller.require_intention(name, access)
    elif not (
        _is_proxy_defaults_read(caller.may, kind, access) or _is_read_by_instance(caller, kind, access)
    ):
        caller.require(*_acl_resource(kind, name), access)


def _is_read_by_instance(caller: Caller, kind: str, access: Access) -> bool:
    runs_any = caller.runs is not None and bool(caller.runs.entries or caller.runs.instances)
    return runs_any and kind == ProxyDefaults.KIND and access is Access.READ


def require_write(caller: Caller, entry: Entry) -> None:
    """Raises PermissionDenied unless the caller may write the config entry and read each service it names."""
    require_access(caller, entry.kind, entry.name, Access.WRITE)
    require_read_on_targets(caller, entry)


def require_read_on_targets(caller: Caller, entry: Entry) -> None:
    for service in sorted({*_target_services(entry)} - {"", entry.name}):
        caller.require("service", service, Access.READ)


def _target_services(entry: Entry) -> Iterator[str]:
    """Yields the services that the entry routes to or measures. "" means the entry's own service."""
    match entry:
        case ServiceRouter():
            for to in (route.destination for route in entry.routes if route.destination):
                yield to.service
                yield from (mirror.service for mirror in to.mirrors)
        case ServiceDefaults():
            yield from (authorizer.service for authorizer in all_authorizers(entry))
        case ServiceCanary():
            yield from (condition.service for condition in entry.conditions)
        case ServiceSplitter():
            yield from (split.service for split in entry.splits)
        case ServiceResolver():
            if entry.redirect:
                yield entry.redirect.service
            for failover in entry.failover.values():
                yield from (service for service, *_ in failover.expand_targets("", ""))


def _acl_resource(kind: str, name: str) -> tuple[str, str]:
    return ("service", name) if kind.startswith("service-") else ("mesh", "")
