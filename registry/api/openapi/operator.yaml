title: Operator
about: |
  Servers, agents, the certificate authority, secrets and backups.

  Servers and agents join by `/v1/join`, `/v1/join/again`, `/v1/join/server` and `/v1/join/cluster`, which are internal.
  A join token authenticates the first three. The last shows only roots and addresses.

parameters:
  duration: duration The new `LeafCertTTL`.
  address: string The server's Raft address, in place of `id`.
  ephemeral: flag The node is ephemeral.
  id: string The server's id.
  id.token: string The join token's `ID`.
  pem: bool Answer with the certificates as PEM.
  replace-cluster: bool Let the archive of another cluster replace a cluster that is in use.
  accept-widening: bool Restore even if that widens intentions, exports, policies or logins.
  revive-secrets: bool Bring back the tokens, credentials, join tokens and agents that were revoked after the snapshot.
  report: bool Say what the restore did to access.
  new-key: bool Discard the pending key, so that earlier requests are void.
  rotate: bool Also begin a rotation to a new root.

operations:
  GET /v1/status/leader: {summary: Read the leader's address, 200: string Empty while there is no leader.}
  GET /v1/status/peers:
    summary: List the servers' Raft addresses
    headers: X-Weft-Registry-Addresses X-Weft-Dev
    200: string[]
  GET /v1/operator/raft/configuration: {summary: List the Raft members, 200: RaftConfiguration}
  DELETE /v1/operator/raft/peer: {summary: Remove a server, about: "It is refused if no live majority would remain. With etcd, the server must have stopped.", takes: id address, 200: empty}
  POST /v1/operator/raft/transfer-leader: &transfer
    summary: Transfer the leadership
    about: Without `id`, the leader picks its successor.
    takes: id
    200: Transferred
  PUT /v1/operator/raft/transfer-leader: {<<: *transfer, summary: Transfer the leadership by PUT}
  GET /v1/operator/autopilot/configuration: {summary: Read the autopilot's settings, 200: Autopilot}
  PUT /v1/operator/autopilot/configuration:
    summary: Replace the autopilot's settings
    takes: cas
    body: Autopilot
    200: bool False if `cas` does not match.
  GET /v1/operator/autopilot/health:
    summary: Read the servers' health
    200: AutopilotHealth
    429: AutopilotHealth|text A server is unhealthy, or the client is over a rate limit.
  GET /v1/operator/autopilot/state: {summary: Read the servers' health and roles, 200: AutopilotState}
  GET /v1/operator/usage: {summary: Count nodes and services, takes: consistent, 200: Usage}

  PUT /v1/join-token:
    summary: Create a join token
    about: Only this answer has the secret. A server's token also needs `operator:write`.
    body: JoinTokenRequest
    200: JoinToken
  GET /v1/join-tokens:
    summary: List join tokens
    200: JoinToken[] Used ones stay until they expire.
  DELETE /v1/join-token/{id}: {summary: Revoke a join token, about: Agents that used it stay members., takes: id.token, 200: bool}
  GET /v1/operator/agents:
    summary: List the agents that have joined
    200: JoinedAgent[]
  GET /v1/operator/machines:
    summary: List the services that each machine may run
    200: Machine[]
  PUT /v1/operator/machine/{node}:
    summary: Change the services that a machine may run
    about: Taking one off deregisters its instances on that node, and revokes their certificates.
    takes: cas
    body: MachineRequest
    200: MachineChange
    404: text The node is neither an agent that has joined nor a server.
    409: text `cas` does not match.
  DELETE /v1/operator/agent/{node}:
    summary: Remove an agent
    about: Its certificates, its token and its node go with it.
    rights: '`operator:write`, or the token that this agent got when it joined'
    200: bool True, also if there was none.

  GET /v1/connect/ca/roots: &roots {summary: List the CA's roots, takes: pem, 200: Roots|bytes(application/pem-certificate-chain)}
  GET /v1/agent/connect/ca/roots: {<<: *roots, summary: List the CA's roots at an agent}
  GET /v1/agent/connect/ca/leaf/{service}:
    summary: Get a service's certificate with its key
    about: A blocking query returns when the certificate is renewed or the roots change.
    takes: index wait
    headers: X-Consul-Index
    200: Leaf
  GET /v1/connect/ca/configuration: {summary: Read the CA's settings, 200: CaConfiguration}
  PUT /v1/connect/ca/configuration:
    summary: Update the CA's settings
    about: An omitted field keeps its value.
    takes: cas rotate
    headers: X-Weft-Warnings
    body: CaConfiguration
    200: empty
    409: text
  POST /v1/connect/ca/csr:
    summary: Get a signing request for an external CA
    about: Every request is for the same pending key, until a certificate for that key is installed.
    takes: new-key
    200: CaRequest
  PUT /v1/connect/ca/chain:
    summary: Install an external CA's chain
    about: The certified key signs from now on. The same chain again changes nothing.
    headers: X-Weft-Warnings
    body: CaChain
    200: CaChange
    409: text
  DELETE /v1/connect/ca/chain:
    summary: Go back to a self-signed root
    about: Without an external chain, this changes nothing.
    200: CaChange
  GET /v1/impact/leaf-ttl/{duration}: {summary: Say what a leaf lifetime would put at risk, 200: "string[] The warnings that the update would have."}

  GET /v1/snapshot: {summary: Save a snapshot, takes: stale, 200: bytes(application/x-gzip) The archive.}
  PUT /v1/snapshot:
    summary: Restore a snapshot
    takes: replace-cluster accept-widening revive-secrets report
    headers: X-Weft-Warnings
    body: bytes(application/octet-stream) The archive.
    200: text|Restored Empty, unless `report` is set.
    409: text
  GET /v1/operator/backup: {summary: Read the time of the last good backup, 200: LastBackup}
  PUT /v1/operator/backup: {summary: Record a verified backup, body: VerifiedBackup, 200: bool}
  GET /v1/operator/secrets: {summary: Name the current operator key and management token, 200: Secrets}
  GET /v1/operator/keys: {summary: Read the cluster's keys, rights: &management '`operator:write`', 200: ClusterKeys}
  POST /v1/operator/rotate-key: {summary: Replace the operator key, rights: *management, 200: Secrets, 409: text}
  POST /v1/operator/rotate-management-token:
    summary: Replace the management token
    rights: *management
    body: TokenSecret
    200: Secrets
    409: text

  GET /v1/openapi.json: {summary: Read this description, 200: object An OpenAPI 3.0 document.}
  GET /: {summary: Read the front page, internal: true}
  GET /v1/operator/keyring: &keyring {summary: 'Answer 400, because there is no gossip keyring', internal: true}
  POST /v1/operator/keyring: *keyring
  PUT /v1/operator/keyring: *keyring
  DELETE /v1/operator/keyring: *keyring
  PUT /v1/join: {summary: Join as an agent, query: ephemeral, body: object, internal: true}
  PUT /v1/join/again: {summary: Join again as an agent, body: object, internal: true}
  PUT /v1/join/server: {summary: Join as a server, body: object, internal: true}
  GET /v1/join/cluster: {summary: Read the cluster's roots and addresses, internal: true}
  GET /v1/ui-session: {summary: Read who is signed in, rights: none, internal: true}
  POST /v1/ui-session: {summary: Sign in to the web UI, body: object, internal: true}
  DELETE /v1/ui-session: {summary: Sign out of the web UI, internal: true}

bodies:
  Autopilot CaConfiguration: {}
  JoinTokenRequest:
    Node: string The node that may join.
    NodePrefix: string In place of `Node`, the prefix of its name.
    Reusable: bool It admits any number of agents.
    Services: string[] What the machine may run. Names of services, and `KIND/NAME` for gateways.
    Server: bool It admits one server, and excludes the four fields above.
    ExpirationTTL: duration 1h by default.
    Description: string
  MachineRequest:
    Add: string[] Names of services, and `KIND/NAME` for gateways, such as `mesh-gateway/mesh-gateway`.
    Remove: string[]
  CaChain:
    Certificates!: string PEM, in any order. The signed certificate, and all above it. The root may be missing if an intermediate CA has signed.
  VerifiedBackup: {ClusterID!: string, Index!: int}

answers:
  ClusterKeys:
    about: The format of `servers.join`.
    Version Generation AdmitsFrom: int
    Datacenter ServerCAPEM OperatorKey ManagementToken: string
    ServerCAKeyPEM: string Empty if the servers use certificates of your own.
    Servers RetiredOperatorKeys RevokedAccessors: string[]
