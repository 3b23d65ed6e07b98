title: Agent
about: The services and checks of the node that is asked, and the process there. A server answers for its own node.

parameters:
  wan: flag List only servers.

operations:
  GET /v1/agent/members:
    summary: List servers and agents
    sees: those with `node:read`
    takes: wan
    200: AgentMember[]
