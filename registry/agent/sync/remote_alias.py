"""Evaluates alias checks that follow another node, by asking the servers."""

from urllib.parse import quote

from weft.answers.catalog import HealthCheck, NodeServices
from weft.kernel.errors import WeftError

from ...catalog.tables.checks import Check
from ...local_services import alias
from ...local_services.status import CheckResult
from .agent_access import AgentAccess
from .server_client import ServerClient
from .tokens import TokenStore


class RemoteAlias:
    """Reads an alias check's target from the servers, with the token that registered the check. A check from
    a config file uses the agent's own token."""

    def __init__(self, servers: ServerClient, tokens: TokenStore, access: AgentAccess) -> None:
        self._access = access
        self._servers = servers
        self._tokens = tokens

    async def evaluate(self, check: Check) -> CheckResult | None:
        """Evaluates an alias check. Returns None if no server answers, so the check keeps its status."""
        node = quote(check.definition.alias_node, safe="")
        tokens = self._access.tokens_for_check(check) if check.registered_by else [self._tokens.agent_token]
        try:
            for token in list(filter(None, tokens)) or [""]:
                listing = await self._servers.request("GET", f"/v1/catalog/node/{node}", token)
                checks = await self._servers.request("GET", f"/v1/health/node/{node}", token)
                if 403 not in (listing.status, checks.status):
                    break
            else:  # the token is gone
                return evaluate_alias(check, None, [])
            if (listing.status, checks.status) != (200, 200):
                return None
            return evaluate_alias(check, listing.json(), checks.json())
        except WeftError:
            return None


def evaluate_alias(check: Check, node: NodeServices | None, checks: list[HealthCheck]) -> CheckResult:
    """Evaluates an alias check from catalog/node (`node`, None if unknown) and health/node (`checks`)."""
    rows = [
        Check(
            row["Node"],
            row["CheckID"],
            row["Name"],
            row["Status"],
            output=row["Output"],
            service_id=row["ServiceID"],
        )
        for row in checks
    ]
    if node and node["Node"]["Node"].lower() != check.definition.alias_node.lower():
        node = None  # wrong node: catalog/node also matches a name such as `db` as a prefix of a node id
    services = node["Services"] if node else ()
    return alias.aggregate_status(check, node is not None, check.definition.alias_service in services, rows)
