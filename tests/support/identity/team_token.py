"""One ACL token for all services of a test whose subject is not who may run them."""

import json
from collections.abc import Callable

POLICY = "team-of-all-services"
_RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'


def team_token(operator: Callable[[str], str]) -> str:
    """Returns the secret. `operator` runs the shell's words after `weft` with the management token."""
    operator(f"acl policy create {POLICY} --rules '{_RULES}'")
    return further_team_token(operator)


def further_team_token(operator: Callable[[str], str]) -> str:
    return json.loads(operator(f"acl token create --policy {POLICY} --format json"))["SecretID"]
