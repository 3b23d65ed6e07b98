"""The config entry that links services outside the mesh to an egress gateway."""

import re
from dataclasses import dataclass
from typing import Annotated, ClassVar

from . import checks
from .affects import Affects, Calls, Guards, Proxies
from .entry import Entry
from .errors import InvalidEntry
from .fields import flag, objects, tenancy, text
from .schema import refuse_unless

HOST_NAME = re.compile(r"(?=.{1,253}$)(?![_-])[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*(?<![_-])")
_LINKS = Affects(Proxies.LINKED | Proxies.CALLERS, Calls.INBOUND, Guards.LINK)


def _check_file_path(value: str, path: str) -> None:
    if not value.isprintable():
        raise InvalidEntry(path, "must be the path of a PEM file on the gateway's machine, not its content")


def _check_server_name(value: str, path: str) -> None:
    if not HOST_NAME.fullmatch(value):
        raise InvalidEntry(path, f"{value[:64]!r} must be a host name such as api.example.com")


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkedService:
    name: str = text("Name", "A service without sidecars, or `*` for all.", check=checks.service_or_wildcard)
    ca_file: str = text(
        "CAFile",
        "The server's roots, on the gateway's machine. Without it, there is no TLS.",
        check=_check_file_path,
    )
    cert_file: str = text("CertFile", "The gateway's client certificate.", check=_check_file_path)
    key_file: str = text("KeyFile", "The key of that certificate.", check=_check_file_path)
    sni: str = text(
        "SNI",
        "The name in the server's certificate; the instance's address by default.",
        check=_check_server_name,
    )
    keeps_host: bool = flag("DisableAutoHostRewrite", "Keeps the caller's Host header.")
    namespace: None = tenancy("Namespace")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(self.name != "consul", path, "Name", "'consul' is reserved; name another service")
        refuse_unless(self.key_file or not self.cert_file, path, "KeyFile", "is missing: CertFile needs it")
        refuse_unless(self.cert_file or not self.key_file, path, "CertFile", "is missing: KeyFile needs it")
        refuse_unless(
            self.ca_file or not (self.sni or self.cert_file),
            path,
            "CAFile",
            "is missing, so there would be no TLS; for public CAs, give /etc/ssl/certs/ca-certificates.crt",
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class TerminatingGateway(Entry):
    """Lists the services outside the mesh that callers reach through the egress gateway of this name."""

    KIND: ClassVar[str] = "terminating-gateway"

    services: Annotated[tuple[LinkedService, ...], _LINKS] = objects(
        "Services", LinkedService, "One item per service. A name takes precedence over `*`.", maximum=1024
    )

    def validate(self, path: str) -> None:
        seen = set()
        for at, service in enumerate(self.services):
            refuse_unless(
                service.name not in seen, path, f"Services[{at}].Name", f"{service.name!r} is listed twice"
            )
            seen.add(service.name)
