"""Removes secrets from the archive of `weft debug`.

Only text under an allow-listed key survives, so a new field is hidden by default.
"""

import re
from typing import Any

from weft.telemetry.logs import REDACTED, without_secrets

_SAFE_KEY = re.compile(
    r"(name|id|kind|type|node|service|instance|server|peer|leader|voter|silent|datacenter|dc|domain|source"
    r"|destination|target|subset|upstream|route|addr|address|addresses|host|lan|wan|port|protocol|mode|policy"
    r"|action|method|status|state|phase|version|feature|os|arch|tag|path|pathexact|pathprefix|retryon"
    r"|time|timestamp|timeout|interval|duration|ttl|window|since|until|notbefore|notafter|contact|edat"
    r"|date|expires|dataplane|unsupported|index|ipv4|ipv6|endpoint|sourcens|destinationns"
    r"|namespace|partition|direction|level|event|message|error|exception|reason|refused|warning|why)s?$"
)
# Keys that name a secret or hold user-defined content.
_OPAQUE_KEY = re.compile(
    r"meta|header|queryparam|claim|secret|token|password|credential|private|jwks|^(set|add|args|body)$"
)
_URL = re.compile(r"(?<=://)(?:[^\s/]*@)?([^\s/?#'\"]*)[^\s'\"]*")
_JWT = re.compile(r"\beyJ[\w.-]{16,}")


class Redactor:
    """Removes secrets from JSON and text. `token`, the command's own ACL token, is redacted everywhere."""

    def __init__(self, token: str) -> None:
        self._token = token

    def redact_json(self, value: Any, key: str = "") -> Any:
        if _OPAQUE_KEY.search(key):
            return _redact_all(value)
        if isinstance(value, dict):
            return {name: self._redact_field(value, name) for name in value}
        if isinstance(value, list):
            return [self.redact_json(item, key) for item in value]
        if not isinstance(value, str):
            return value
        if key.endswith("tags") and "=" in value:  # some routers read passwords from tags
            return f"{value.partition('=')[0]}={REDACTED}"
        return self.redact_text(value) if _SAFE_KEY.search(key) else _redact_all(value)

    def _redact_field(self, owner: dict[str, Any], name: str) -> Any:
        value = owner[name]
        # A proxy's Config is free-form and may hold secrets, so hide every value except the protocol.
        if name == "Config" and isinstance(value, dict) and "DebugConfig" not in owner:
            return {
                key: setting if key == "protocol" else _redact_all(setting) for key, setting in value.items()
            }
        return self.redact_json(value, name.lower())

    def redact_text(self, text: str) -> str:
        """Redacts recognisable tokens and keys, and cuts URLs down to scheme and host."""
        if self._token:
            text = text.replace(self._token, REDACTED)
        return _JWT.sub(REDACTED, _URL.sub(r"\1", without_secrets(text)))


def _redact_all(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _redact_all(member) for name, member in value.items()}
    return REDACTED if value and not isinstance(value, bool) else value
