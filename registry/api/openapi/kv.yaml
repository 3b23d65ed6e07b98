title: Keys, sessions and events
about: The key-value store with its locks and transactions, and user events.

parameters:
  acquire: string Lock the key for this session.
  cas: uint64 Write only if this is the `ModifyIndex`. With 0, the key must be new.
  every-node: flag Also list the events for other nodes.
  flags: uint64 A number that is stored with the value.
  key: string The key. It may hold slashes.
  keys: flag List only the names of the keys with this prefix.
  name: string The event's name.
  node.pattern: string Only for nodes that match this regular expression.
  raw: flag Answer with the value alone.
  recurse: flag Take all keys with this prefix.
  release: string Unlock the key from this session.
  separator: string With `keys`, cut each name after this text.
  service.pattern: string Only for nodes with a service that matches this regular expression.
  session: string The session's `ID`.
  tag: string Only if a tag of that service matches this regular expression.

operations:
  GET /v1/kv/{key}:
    summary: Read a key, or the keys with a prefix
    rights: '`key:read` on one key. A prefix needs `key:list` if the servers enable the key list policy'
    sees: keys with `key:read`
    takes: recurse keys separator raw
    200: KeyValue[]|string[]|text
    404: text
  PUT /v1/kv/{key}:
    summary: Write, lock or unlock a key
    rights: '`key:write` on the key'
    takes: flags cas acquire release
    body?: bytes(application/octet-stream) The value, up to 512 KiB.
    200: bool False if `cas`, `acquire` or `release` fails. An unknown session gives 500, as in Consul.
  DELETE /v1/kv/{key}:
    summary: Delete a key, or the keys with a prefix
    about: An empty prefix deletes all keys. A prefix that begins with a slash is refused.
    rights: '`key:write` on the key, or on the whole prefix'
    takes: recurse cas
    200: bool False if the key exists and `cas` fails.
  PUT /v1/txn:
    summary: Run a transaction
    about: All operations take effect, or none. The consistency parameters apply if it only reads.
    rights: those of each operation, which are `key:read`, `key:list`, `key:write`, `node:read`, `node:write`, `service:read`
      or `service:write`
    takes: consistent
    body: TxnOperation[]
    200: TxnOutcome
    409: TxnOutcome An operation has failed.

  PUT /v1/session/create:
    summary: Create a session
    rights: &write '`session:write` on its node'
    body?: SessionRequest
    200: Created
  PUT /v1/session/renew/{session}:
    summary: Restart a session's TTL
    rights: *write
    200: Session[] A list of one.
    404: text
  PUT /v1/session/destroy/{session}: {summary: End a session, rights: *write, 200: 'bool True, also if there was none.'}
  GET /v1/session/list: &sessions
    summary: List sessions
    sees: sessions with `session:read` on their node
    200: Session[]
  GET /v1/session/node/{node}: {<<: *sessions, summary: List a node's sessions}
  GET /v1/session/info/{session}: {<<: *sessions, summary: Read a session, about: The list is empty for an unknown session.}

  PUT /v1/event/fire/{name}:
    summary: Fire an event
    takes: node.pattern service.pattern tag
    body?: bytes(application/octet-stream) The payload.
    200: Event
  GET /v1/event/list:
    summary: List the recent events for this node
    about: The index is a hash, so a blocking query returns when it differs.
    sees: events with `event:read`
    takes: name every-node
    200: Event[] The oldest first.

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
  SessionRequest:
    Name: string
    Node: string The default is the node that is asked.
    TTL: string From 10s to 24h. Without one, only its checks end the session.
    LockDelay: duration How long its keys stay locked after it ends, 15s by default.
    Behavior: string What happens to its keys at the end, `release` or `delete`.
    NodeChecks Checks: string[]|null It ends when one of these is critical. The default is `serfHealth`, and an empty list means none.
    ServiceChecks: CheckReference[]
  CheckReference: {ID Namespace: string}

answers:
  KeyValue:
    Key: string
    Value: base64|null Null if it is empty.
    Flags: uint64
    Session?: string The session that holds the lock.
    LockIndex: int How often it was locked.
    CreateIndex ModifyIndex: int
  TxnOutcome:
    Results: TxnResult[]|null
    Errors: TxnError[]|null
  TxnResult:
    KV?: KeyValue
    Node?: Node
    Service?: Service
    Check?: HealthCheck
  TxnError: {OpIndex: int The position in the request., What: string}
  Session:
    ID Name Node Behavior TTL: string
    LockDelay: int In nanoseconds.
    NodeChecks: string[]
    ServiceChecks: CheckReference[]|null
    CreateIndex ModifyIndex: int
  Event:
    ID Name NodeFilter ServiceFilter TagFilter: string
    Payload: base64|null
    Version LTime: int
