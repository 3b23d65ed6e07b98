title: Keys, sessions and events
about: The key-value store with its locks and transactions, and user events.

operations:
  PUT /v1/txn:
    summary: Run a transaction
    about: All operations take effect, or none. The consistency parameters apply if it only reads.
    rights: those of each operation, which are `key:read`, `key:list`, `key:write`, `node:read`, `node:write`, `service:read`
      or `service:write`
    takes: consistent
    body: TxnOperation[]
    200: TxnOutcome
    409: TxnOutcome An operation has failed.

bodies:
  TxnOperation:
    about: Give one of the four.
    KV:
      Verb!: string `set`, `cas`, `lock`, `unlock`, `get`, `get-or-empty`, `get-tree`, `check-index`, `check-session`,
        `check-not-exists`, `delete`, `delete-tree` or `delete-cas`.
      Key Session: string
      Value: base64
      Flags Index: uint64
    Node:
      Verb!: &verb string `set`, `cas`, `get`, `delete` or `delete-cas`.
      Node!: Node
    Service: {Verb!: *verb, Node: string, Service!: Service}
    Check: {Verb!: *verb, Check!: HealthCheck}

answers:
  TxnOutcome:
    Results: TxnResult[]|null
    Errors: TxnError[]|null
  TxnResult:
    KV?: KeyValue
    Node?: Node
    Service?: Service
    Check?: HealthCheck
  TxnError: {OpIndex: int The position in the request., What: string}
