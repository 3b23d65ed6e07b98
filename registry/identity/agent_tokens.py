"""The tokens that an operator sets with `PUT /v1/agent/token/:type`. A server holds them in memory. An agent
also saves them (`agent.sync.tokens`)."""

from dataclasses import dataclass, field

KINDS = {
    "acl_token": "default",
    "default": "default",
    "acl_agent_token": "agent",
    "agent": "agent",
    "acl_agent_master_token": "agent_recovery",
    "agent_master": "agent_recovery",
    "agent_recovery": "agent_recovery",
    "acl_replication_token": "replication",
    "replication": "replication",
    "config_file_service_registration": "config_file_service_registration",
    "dns": "dns",
}
"""Maps each `:type` of the path, including older names, to the kind of token."""


def key_for_check(check_id: str) -> str:
    """The key for a standalone check's token. It cannot collide with a service id."""
    return f"check\0{check_id}"


@dataclass(slots=True)
class AgentTokens:
    """Holds one ACL token of each of Consul's kinds, such as `default`, `agent` and `dns`.

    A request without a token uses the `default` one.
    """

    _secrets: dict[str, str] = field(default_factory=dict, repr=False)

    async def set(self, name: str, secret: str) -> bool:
        """Sets the token of kind `name`; an empty secret clears it. Returns False for an unknown kind."""
        kind = KINDS.get(name)
        if kind is None:
            return False
        self._secrets[kind] = secret
        return True

    async def save_service_token(self, service_id: str, secret: str, *, is_local: bool = True) -> None:
        """Saves, on an agent, the ACL token that registered a service. Does nothing on a server."""

    async def save_credential_digest(self, service_id: str, digest: str) -> None:
        """Saves a credential's digest on an agent, so that it can resume the credential if suspended.

        Does nothing on a server.
        """

    async def prune(self) -> None:
        """On an agent, drops the tokens of removed services and checks, so a reused id inherits none."""

    def get(self, kind: str) -> str:
        return self._secrets.get(kind, "")
