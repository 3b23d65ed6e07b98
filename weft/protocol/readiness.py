"""The fields of a sidecar's `/ready`."""

from collections.abc import Mapping
from typing import Any

from ..kernel import codes
from ..kernel.codes import Code

APP_FROZEN = "the application does not respond"
APP_BUSY = "application_busy"  # a key of `/ready`: true while the application is under load
PLAINTEXT_PORTS = "plaintext_ports"  # a key of `/ready` in permissive mode: a list of {host, port, open}
CERTIFICATE_EXPIRED = "certificate expired"


def not_ready_fields(reason: str) -> dict[str, str]:
    """Returns the fields of `/ready` that say why the sidecar is not ready. `reason` is "" if it is ready."""
    code = {APP_FROZEN: Code.APP_FROZEN, CERTIFICATE_EXPIRED: Code.CERTIFICATE_EXPIRED}.get(
        reason, Code.OTHER
    )
    return {"reason": reason, "code": code.value} if reason else {"reason": ""}


def not_ready_code(page: Mapping[str, Any]) -> Code:
    return codes.parse(page.get("code")).code
