# The texts of the OpenAPI document that belong to no single route.
about: |
  Servers and agents serve this API. It is Consul's API with Weft's additions. An agent answers most paths under `/v1/agent/`
  itself, and forwards the rest to a server.

  - Send a token as `X-Consul-Token: SECRET` or as `Authorization: Bearer SECRET`. A request without one gets the agent's
    default token, or else the anonymous token.
  - Bodies are JSON. Most take their keys in any letter case, and refuse an unknown key.
  - An update replaces the whole object. A client may send back an ACL object, intention or config entry that it has read.
  - `service:write` is the rule `service "NAME" { policy = "write" }`. `intention:write` is `intentions = "write"` within that rule.
  - A duration is text in Go's format, such as `250ms` or `1m30s`. Most bodies also take a number of nanoseconds.
  - An error is one line of text, for people. Programs read its [code](#codes).
  - A list leaves out what the token may not read. The header `X-Consul-Results-Filtered-By-ACLs` then says `true`, except
    to the anonymous token.
  - Later versions may add fields to an answer.

codes: |
  ## Codes

  Texts may be reworded, but a code keeps its spelling and its meaning. Treat a code that you do not know as `other`.

  Each error has its code in the header `X-Weft-Code`. The header `X-Weft-Facts` may add a JSON object.

  | Code | Meaning | Facts |
  |---|---|---|
  | `acl_disabled` | ACLs are off. | |
  | `changed` | `cas` is not the object's `ModifyIndex`. The request had no effect. Config entries, keys and autopilot answer `false` instead, as in Consul. | |
  | `cut_off` | Without a leader, the server cannot check this token. The request had no effect. | |
  | `disk_full` | The server cannot write its log or its audit log. The request had no effect. | |
  | `invalid_peer_name` | A peering cannot have this name. | |
  | `needs_override` | A safeguard has refused the request, and an option overrides it. | `option`: the field or parameter; `problem`: the text without its remedy |
  | `no_leader` | The cluster has no leader, or the text says why this server cannot use it. The request had no effect. | |
  | `not_accepted` | A write would do more than it names. The text lists what. | `accept`: the id that accepts exactly that; `problem`: the start of the list, but not for an apply |
  | `not_found` | The object does not exist. For an ACL token, the status may be 403, as in Consul. | |
  | `not_saved` | The change is in force at the agent, but not on its disk. A registration gets this code with status 200. | |
  | `permission_denied` | The token lacks a right. | `name`: what the right is on, if the token may know |
  | `restore_refused` | Nobody could manage the cluster after a restore. | |
  | `token_revoked` | A rotation names a management token that was revoked. | |
  | `token_unknown` | The token does not exist, or does not work here. | `peer`: the cluster that issued it, if another |
  | `unknown_endpoint` | This version has no such path. | |
  | `unknown_kind` | This version has no such kind of config entry. | |
  | `other` | Any other error, also one that a later version may give a code above. Decide by the status. An agent that reaches no server sends it with 500. | |

  A check has the fields `Code` and `Facts` in these states:

  | Code | Meaning | Facts |
  |---|---|---|
  | `agent_away` | The check is critical only because the agent was away, and has no news of the instance. | |
  | `draining` | The sidecar of an instance in maintenance reports its work. | `requests` that are open; how many have `begun` since the drain did; `connections` in use, if any |
  | `exposed` | A supervised application listens beyond loopback. | `addresses`: a list |
  | `ttl_expired` | No report came in time. | |
  | `other` | The `Output` only reads like that of `agent_away` or `ttl_expired`. The application wrote it. | |

chapters: # in the order of the manual
  acl:
    title: ACLs
    about: Tokens, policies, roles and logins, and the roles that clusters share. An update replaces the whole object. A write that would remove the last way to manage the cluster gets 409.
  intentions:
    title: Intentions
    about: Which service may call which. A `service-intentions` config entry shows the same intentions by destination.
  config:
    title: Config entries and changes
    about: One entry at a time, or many as one change with a plan, a history and an undo.
  catalog:
    title: Catalog and health
    about: The nodes, service instances and checks of the whole cluster, and prepared queries on them.
  agent:
    title: Agent
    about: The services and checks of the node that is asked, and the process there. A server answers for its own node.
  kv:
    title: Keys, sessions and events
    about: The key-value store with its locks and transactions, and user events.
  peering:
    title: Peering
    about: The links between clusters, and the services that cross them.
  traffic:
    title: Traffic
    about: What the sidecars measure and do, canaries, and fault injection.
  operator:
    title: Operator
    about: |
      Servers, agents, the certificate authority, secrets and backups.

      Servers and agents join by `/v1/join`, `/v1/join/again`, `/v1/join/server` and `/v1/join/cluster`, which are internal.
      A join token authenticates the first three. The last shows only roots and addresses.

errors:
  400: A parameter or the body is invalid.
  401: ACLs are off.
  403: The token is unknown, or lacks a right.
  404: The object does not exist.
  408: The body came too slowly.
  409: The request conflicts with the current state.
  413: The body is too large.
  429: The client is over a rate limit.
  500: The cluster has no leader, or the request is one that Consul refuses with 500.

headers:
  X-Consul-ContentHash: The value for the next `hash`.
  X-Consul-Index: The value for the next `index`.
  X-Weft-Code: The code of the error, or of a warning.
  X-Weft-Credential-Holders: The instances that this token has registered or given a credential, percent-encoded and separated by commas.
  X-Weft-Credentials: The number of those instances.
  X-Weft-Facts: A JSON object with the names and numbers of the error.
  X-Weft-Peers: The peers that may hold the old rights, separated by commas.
  X-Weft-Peer-Age: With `peer`, the milliseconds since the peer confirmed these rows.
  X-Weft-Dev: Is `true` if the server is `weft dev`.
  X-Weft-Registry-Addresses: The servers' gRPC addresses, separated by commas.
  X-Weft-Registrant: For agents. The accessor id that is recorded with the instance.
  X-Weft-Unlinked-Credentials: The number of credentials without a recorded token.
  X-Weft-Warnings: A JSON list of warnings.
