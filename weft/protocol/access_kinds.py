"""The kinds of config entries that decide on access."""

_OF_ONE_SERVICE = ("service-intentions", "default-intention", "service-defaults")
_OF_ALL_SERVICES = (
    *("proxy-defaults", "jwt-provider", "sameness-group", "exported-services", "egress"),
    *("terminating-gateway", "ingress-gateway", "api-gateway", "http-route", "tcp-route"),
)


def guarded_service(kind: str, name: str) -> str:
    """Returns the service to which this entry decides access, `*` for any service, or "" for none."""
    return name if kind in _OF_ONE_SERVICE else "*" if kind in _OF_ALL_SERVICES else ""
