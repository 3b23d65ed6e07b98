title: Config entries and changes
about: One entry at a time, or many as one change with a plan, a history and an undo.

read_only: # the fields that the server adds to a config entry
  CreateIndex: int
  ModifyIndex: int
  Status: EntryStatus
  Precedence: int
  LegacyID: string
  LegacyCreateTime: time
  LegacyUpdateTime: time

parameters:
  logins: flag With `acl:read`, adds the warnings about auth methods and binding rules. The server tries each provider for up to 3 s.
  brief: flag Leave out the diff.
  cas: uint64 Write only if this is the `ModifyIndex`. With 0, the entry must be new.
  compile-dc: string This cluster's datacenter.
  kind: ConfigKind The kind of config entry.
  kind.path: string `KIND/NAME`.
  limit: int The most changes to list, 100 by default.
  name: string The entry's name.
  number: int The change's `Number`.
  owner: string Only the entries of this owner.

operations:
  PUT /v1/config:
    summary: Write a config entry
    rights: &write '`intention:write` on the name for `service-intentions` and `default-intention`, `service:write` on it for
      the other `service-*` kinds, and `mesh:write` for the rest. A `service-*` entry also needs `service:read` on each service that it routes to'
    takes: cas note gaps
    body: ConfigEntry
    headers: X-Weft-Warnings
    200: bool False if `cas` does not match.
  GET /v1/config/{kind}:
    summary: List the config entries of a kind
    sees: &readable the entries that it could read one by one
    200: ConfigEntry[]
    404: text The kind is missing.
  GET /v1/config/{kind}/{name}:
    summary: Read a config entry
    about: Any `service:write` also reads `proxy-defaults`. A `filter` has no effect here.
    rights: '`intention:read`, `service:read` or `mesh:read`, by the kind as for a write'
    200: ConfigEntry
    404: text
  DELETE /v1/config/{kind}/{name}:
    summary: Delete a config entry
    rights: &delete '`intention:write`, `service:write` or `mesh:write`, by the kind as for a write'
    takes: cas note gaps
    headers: X-Weft-Warnings
    200: object|bool `{}`, or with `cas` whether it matched.
  DELETE /v1/config/{kind}: # keeps its operationId for older generated clients
    summary: Delete a config entry by one parameter
    rights: *delete
    internal: true
    takes: kind.path cas note
    200: object|bool
  GET /v1/mesh/entries:
    summary: Export all config entries of one moment
    about: They are in the form of files, without indexes, status, private keys and canaries.
    sees: *readable
    takes: owner
    200: ConfigEntry[]
  GET /v1/mesh/ignored:
    summary: List settings that have no effect
    about: It also names each permissive service, and its plaintext callers of the last 32 days.
    sees: *readable
    takes: logins
    200: Finding[]
  GET /v1/discovery-chain/{service}: {summary: Read a service's discovery chain, takes: compile-dc, 200: DiscoveryChain}
  POST /v1/discovery-chain/{service}:
    summary: Compile a discovery chain with overrides
    takes: compile-dc
    body?: ChainOverrides
    200: DiscoveryChain
  GET /v1/mesh/dead-ends:
    summary: List route targets that no call can reach
    about: With both `kind` and `name`, it checks only the routes of that entry.
    rights: '`service:read` on some service'
    sees: a target with `service:read` on both services, and a missing intention with `intention:read`
    takes: kind name
    200: DeadEnd[]
  GET /v1/mesh/certificates:
    summary: List the certificates of ingress gateways
    200: SiteCertificate[] One for each host at each TLS port.
  PUT /v1/mesh/certificate/renew/{name}:
    summary: Renew an ACME certificate with a new key
    about: It returns before the order begins.
    200: Renewal
    404: text

  POST /v1/mesh/plan:
    summary: Plan a change
    about: It stores nothing. Send a body over 512 KiB as a gzip file, without `Content-Encoding`.
    rights: '`intention:read`, `service:read` or `mesh:read` for each entry, by its kind as for a write'
    takes: unmatched
    body: Proposal
    200: Plan
    409: text An entry has changed after `Since`.
  PUT /v1/mesh/apply:
    summary: Apply a change
    about: It writes all entries or none. The body may be a gzip file, as for a plan.
    rights: *write
    takes: note gaps unmatched
    body: Proposal
    headers: X-Weft-Warnings
    200: Applied
    409: text An entry has changed after `Since`, a folder has the `Risk` `drift`, `takeover` or `empty`, or `Strict` meets another one, a watch that has not passed, or a plan's `BaselineInS`.
  GET /v1/mesh/changes:
    summary: List changes
    sees: *readable
    takes: kind name limit
    200: Change[] The newest first.
  GET /v1/mesh/change/{number}:
    summary: Read a change with its diff
    rights: the right to read one of its entries, such as `service:read`
    sees: *readable
    takes: brief
    200: Change
    404: text
  PUT /v1/mesh/undo/{number}:
    summary: Undo a change
    about: It restores all entries or none.
    rights: the rights to write all its entries, such as `service:write`
    takes: note gaps
    body?: UndoOptions
    headers: X-Weft-Warnings
    200: Undone
    404: text
    409: text An entry has changed since, the old entries are no longer valid, or their destination cannot serve.

  GET /v1/internal/ui/config-names: {summary: List the names of config entries, sees: *readable, internal: true}
  GET /v1/internal/ui/config-text/{kind}: {summary: Read an entry for the editor, rights: those of a read, takes: kind.path, internal: true}
  POST /v1/internal/ui/config-validate: {summary: Validate a config entry, rights: *write, body: ConfigEntry, internal: true}
  GET /v1/internal/ui/intention-summaries: {summary: List intentions in short, sees: those with `intention:read`, internal: true}

bodies:
  ChainOverrides:
    OverrideProtocol: string
    OverrideConnectTimeout: duration At most 1m.
    OverrideMeshGateway: object Ignored.
  UndoOptions:
    Force: bool Undo even if the old destination has no healthy instance.
  Proposal:
    about: The keys must be spelt exactly. A plan ignores `Watch`, `AcceptDenials` and `Accept`.
    Entries!: any[] Each is a config entry, or a string with up to 32 KiB of HCL.
    Owner: string The name of the folder's owner.
    Prune: bool Delete the owner's other entries that the token may write. A warning names the rest that it may read.
    Since: int The plan's `Since`.
    Watch: duration Watch the touched calls this long, and undo the change if they fail.
    AcceptDenials: bool The watch accepts the denials that the plan shows.
    Strict: bool Refuse every risk, not only `drift`, `takeover` and `empty`.
    Accept: Risk[] The risks that are not refused.
