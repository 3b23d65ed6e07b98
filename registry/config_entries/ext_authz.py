"""The external authoriser of a gateway, a route or a service."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from weft.protocol.peers import qualified
from weft.protocol.ports import with_port

from . import checks
from .fields import (
    absent_if_empty,
    duration,
    flag,
    integer,
    nested,
    port_name,
    text,
    text_map,
    texts,
)
from .peer_name import check_peer_name
from .schema import refuse_unless

GRPC = "grpc"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExtAuthz:
    service: str = text("Service", "The authorizer, a service of the mesh.", check=checks.service_name)
    port: str = port_name("A named port of the authorizer.")
    peer: str = text("Peer", "The peer that exports the authorizer.", check=check_peer_name)
    protocol: str = text("Protocol", "Envoy's ext_authz protocol; `http` by default.", choices=("http", GRPC))
    path_prefix: str = text(
        "PathPrefix", "For `http`: a prefix for the request's path.", check=checks.http_path
    )
    allowed_headers: tuple[str, ...] = texts(
        "AllowedHeaders",
        "For `http`: request headers to send beside Host, Authorization, Cookie, Accept and those that name "
        "the client.",
        check=checks.header_name,
    )
    vouched_headers: tuple[str, ...] = texts(
        "AllowedResponseHeaders",
        "Headers that the application gets from the authorizer, and never from the client.",
        check=checks.header_name,
        maximum=16,
    )
    context: Mapping[str, str] = text_map("ContextExtensions", "For `grpc`: metadata sent with each check.")
    timeout_ms: int = duration("Timeout", "Time limit for a check; 2s by default.", 60_000)
    failure_mode_allow: bool = flag("FailureModeAllow", "Allows requests while the authorizer fails.")
    status_on_error: int = integer(
        "StatusOnError", "The response status if the authorizer fails; 503 by default.", 400, 599
    )
    disabled: bool = flag("Disabled", "Exempts a rule or a port from the more general authorizer.")

    @property
    def upstream(self) -> str:
        return with_port(qualified(self.service, self.peer), self.port)

    def validate(self, path: str) -> None:
        refuse_unless(bool(self.service) != self.disabled, path, "", "give either Service or Disabled")
        if self.protocol == GRPC:
            is_plain = not (self.path_prefix or self.allowed_headers)
            refuse_unless(is_plain, path, "Protocol", "grpc does not support PathPrefix or AllowedHeaders")
        else:
            refuse_unless(not self.context, path, "ContextExtensions", 'needs Protocol "grpc"')


def ext_authz(doc: str) -> Any:
    return absent_if_empty(nested("ExtAuthz", ExtAuthz, doc))


def effective_authorizer(own: ExtAuthz | None, general: ExtAuthz | None) -> ExtAuthz | None:
    chosen = own or general
    return None if chosen and chosen.disabled else chosen
