title: Traffic
about: What the sidecars measure and do, canaries, and fault injection.

parameters:
  all: flag Also list services outside the mesh.
  at: string The window's end, in RFC 3339 or Unix seconds.
  destination: string Only calls to this service.
  direction: enum(inbound,outbound) The side of the sidecar, `inbound` by default.
  edges: bool With `false`, leave out the edges.
  failed: bool Only calls that failed or were given up.
  grpc_message: bool Adds the message of each gRPC error, which may hold private data.
  focus: string Only this service and its neighbours.
  idle: flag Also draw services without calls.
  instance: string The instance. The default is one of the service's.
  limit: int End after this many requests, 100,000 at most.
  method: string Only this HTTP or gRPC method.
  name: string The experiment's name.
  path: string Only paths with this prefix.
  path.api: string `api/v1/query` or `api/v1/query_range`.
  query: string The PromQL expression. Prometheus's other parameters are passed on too.
  rate: number The most requests a second, 100 by default and 1,000 at most.
  search: string Only services with this text in their name, and their neighbours.
  seconds: number End after this time, 60 by default and 3,600 at most.
  service.only: string Only this service.
  source: string Only calls from this service.
  source.states: string Count only this service's sidecars in `CallerStates`.
  state: string Only sidecars in this state.
  status: string Only these statuses, such as `UNAVAILABLE,404,5xx`.
  service.narrowed: string Access to this service has changed. `*` is all. May be repeated.
  entry: string A config entry that was written or deleted, as `KIND/NAME`. It is checked only if that took access away. May be repeated, and replaces `service`.
  revocations: flag Certificates were revoked, which all proxies and peers must learn.
  tokens: flag Tokens have lost rights, which an agent that is cut off does not learn.
  deregistered: string The id of an instance that was just deregistered at this agent.
  unread: flag Also give each sidecar's `UnreadPorts`.
  width: int The pixels that the picture should fit.
  window: duration From 1s to 1h. The default is 30s, or 10s with `at`.

operations:
  GET /v1/mesh/graph:
    summary: Read the service graph
    rights: &some '`service:read` on some service'
    sees: &edges an edge with `service:read` on either service. The others are summed as `(hidden callers)` or `(hidden upstreams)`. An instance also needs `node:read`
    takes: window at service.only edges all
    200: Graph
  GET /v1/mesh/picture:
    summary: Read the service graph with a layout
    rights: *some
    sees: *edges
    takes: window at focus search idle width
    200: Picture
  GET /v1/mesh/service/{service}:
    summary: Read the calls to a service
    rights: '`service:read` on the service, and on `source`'
    sees: *edges
    takes: window at source.states
    200: ServiceTraffic
  GET /v1/mesh/history:
    summary: Read the calls of the last hour
    rights: '`service:read` on the service, or without one on some service'
    sees: the calls to the services that it may read
    takes: service.only
    200: TrafficHistory
  GET /v1/mesh/tap/{service}:
    summary: Stream a service's live requests
    about: A sidecar also serves up to 16 taps at `/tap` on its admin port, with the same filters.
    rights: '`service:write` on the service, or `operator:write`'
    sees: the names of other services and nodes with `service:read` and `node:read`
    takes: status method path source destination direction failed grpc_message rate limit seconds
    200: bytes(application/x-ndjson) JSON lines, and empty lines as keep-alives. Lines with the key `tap` describe the tap itself.
  GET /v1/internal/ui/metrics-proxy/{path}:
    summary: Query the configured Prometheus
    about: >-
      Give `--ui-prometheus-url` to every server. Prometheus does not get the caller's token. A server runs four queries at once,
      each within 5 s and 8 MiB. While Prometheus fails, it tries one query every 10 s.
    rights: '`service:read` on all services, and `node:read` on all nodes'
    takes: path.api query
    200: object Prometheus's answer.
    400: object|text Prometheus or Weft refuses the query.
    404: text The servers have no `--ui-prometheus-url`.
    502: text Prometheus does not answer.

  GET /v1/mesh/proxies:
    summary: List sidecars and gateways
    rights: *some
    sees: those with `service:read` and `node:read`, and their `Gaps` and `UnreadPorts` with `intention:read`
    takes: service.only state unread
    200: Proxies
  GET /v1/mesh/enforcement:
    summary: List the places that have not confirmed a loss of access
    about: Ask after the write. The leader waits up to 2 s for connected proxies and peers, and up to 5 s for agents.
    rights: '`acl:write`, `mesh:write`, `operator:write` or `peering:write`. Else `service:read` or `intention:read` on each `service`, and for all proxies `service:write` or `intention:write` on any service, or a local secret'
    sees: proxies with `service:read` and `node:read`, agents with `node:read`, and peers with `peering:read`
    takes: service.narrowed entry revocations tokens deregistered
    200: Enforcement
  GET /v1/mesh/proxy/{service}:
    summary: Read the configuration of a service's sidecar
    about: The token must also be able to read the service's intentions.
    rights: &proxy '`service:write` on the service, or `operator:read` with `service:read`'
    sees: upstreams with `service:read`, and their instances also need `node:read`
    takes: instance
    200: ProxyConfiguration
    404: text
  POST /v1/mesh/explain:
    summary: Explain what the sidecars would do with a request
    about: The leader answers. With `stale`, a follower does, and leaves out whether instances are preferred or avoided.
    rights: *proxy
    body: ExplainRequest Up to 16 KiB.
    200: Explanation
    404: text The source has no sidecar.

  GET /v1/mesh/canaries:
    summary: List canaries
    about: Writing a `service-canary` entry starts one.
    sees: those with `service:read`
    takes: service.only
    200: Canary[]
  PUT /v1/mesh/canary/pause/{service}: &canary
    summary: Pause a canary
    takes: cas note
    body?: CanaryCommand
    200: ServiceCanary
    404: text
    409: text The canary is in another phase, somebody else has changed its splitter, or `cas` does not match.
  PUT /v1/mesh/canary/resume/{service}: {<<: *canary, summary: Resume a canary}
  PUT /v1/mesh/canary/promote/{service}: {<<: *canary, summary: Send all calls to the new version}
  PUT /v1/mesh/canary/rollback/{service}: {<<: *canary, summary: Return all calls to the old version}
  PUT /v1/mesh/canary/abort/{service}: {<<: *canary, summary: Abort a canary}

  PUT /v1/mesh/chaos/experiment:
    summary: Start an experiment
    about: Its `Fault` has neither `Name` nor `EndsAt`.
    rights: '`service:write` on the service, and `service:read` on those in `StopIf`'
    body: ExperimentRequest
    headers: X-Weft-Warnings
    200: Experiment
    409: text
  GET /v1/mesh/chaos/experiments:
    summary: List the experiments of the last hour
    rights: *some
    sees: experiments and conditions with `service:read`
    200: Experiment[]
  DELETE /v1/mesh/chaos/experiment/{name}: {summary: Stop an experiment, rights: '`service:write` on its service', 200: Stopped, 404: text}
  DELETE /v1/mesh/chaos/experiments: {summary: Stop all experiments that the token may stop, rights: '`service:write` on some service', 200: Stopped}

bodies:
  ExplainRequest:
    Source! Destination!: string
    Method: string `GET` by default.
    Path: string `/` by default.
    Headers: map<string>
    Host: string For a gateway.
    Port: int For a gateway.
  CanaryCommand:
    Reason: string For the canary's history.
    Force: bool Roll back or abort even if the old version has no healthy instance.

answers:
  Canary: {extends: ServiceCanary}
  Explanation:
    about: The document of `weft explain --format json`.
    Source Destination Instance?: string
    Index: int
    Request:
      Method Path: string
      Headers: string[][] Pairs of name and value.
    Ingress?: object The listener, rule and filters of an ingress gateway.
    Relay?: object The way through a mesh gateway.
    Tried?:
      - about: The routes, in the order in which the sidecar tries them.
        Route Lacks: string
        Asks From: string[]
        Matches: bool
    Route?: object|null The route that matches, with its time-outs, retries and mirrors.
    Sides?: object[] The shares of its split.
    SplitFrom?: string[]
    Targets?: >-
      map<object> The instances of each target. An instance's `Rank` is `preferred`, `avoided`, `excluded`, or empty if it is left out for
      another reason or nothing is known. Its `CallerStates` counts the source's sidecars, as in `/v1/mesh/service`.
    Crossings?: Crossing[]
    Export?: PeerExport|null
    Arrivals: map<object> The decision of each called sidecar, by target.
    Outcomes:
      - about: How one attempt ends, the worst first. Rate limits and retries do not count.
        Kind: enum(failed,refused,stopped,unknown,delivered) A gateway has `stopped` a request that it does not pass on.
        Reason: string
        Status: int The HTTP status with which a sidecar answers, or 0.
        Percent: number Of such requests.
    Steps: any[] The same as a tree of `[text, steps]` pairs.
