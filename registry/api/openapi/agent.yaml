title: Agent
about: The services and checks of the node that is asked, and the process there. A server answers for its own node.

parameters:
  address: string A member's address.
  alive: bool Restart the time until a critical instance is deregistered.
  credential: flag Also create the instance's credential. It cannot be read again.
  enable: bool Whether maintenance begins or ends.
  format: enum(text) Answer with the status as text.
  format.metrics: enum(prometheus) Answer in Prometheus's text format.
  hash: string Block while this is the `ContentHash`.
  id: string The id of the instance or check.
  instance: string `DATACENTER/NODE/ID`.
  kept: flag Also answer a token that has ended, but still keeps an instance here.
  logjson: flag Write each line as JSON.
  loglevel: enum(trace,debug,info,warn,err,error) The lowest level, `info` by default.
  name: string The service's name.
  note: string The check's output.
  reason: string The notes of the maintenance check.
  replace-existing-checks: bool Remove the instance's checks that the body lacks.
  seconds: number End the stream after this time, a day at most.
  type: string `default`, `agent`, `dns` or `config_file_service_registration`.
  via: enum(agent,server) Which processes pass the sidecars' metrics on, the agents by default.
  wan: flag List only servers.
  xds: flag Add the xDS port. It needs `service:write` on the service behind the proxy.
  dns: string The query in base64url.
  transport: enum(tcp,udp) With `udp`, the answer fits a datagram.

operations:
  PUT /v1/agent/service/register:
    summary: Register a service instance
    rights: '`service:write` on the service, on its sidecar `NAME-sidecar-proxy`, on one that it replaces, and on one that it is a proxy for'
    takes: replace-existing-checks credential
    body: ServiceDefinition
    headers: X-Weft-Warnings X-Weft-Code
    200: text|Credential Empty, unless `credential` is set.
  PUT /v1/agent/service/deregister/{id}:
    summary: Deregister an instance
    rights: &service '`service:write` on the service'
    headers: X-Weft-Warnings X-Weft-Code
    200: empty
    404: text
  PUT /v1/agent/service/maintenance/{id}: {summary: Set an instance's maintenance mode, rights: *service, takes: enable! reason, headers: X-Weft-Warnings X-Weft-Code, 200: empty, 404: text}
  GET /v1/agent/services: {summary: List this node's instances, sees: those with `service:read`, takes: kept, 200: map<Service> By id.}
  GET /v1/agent/service/{id}:
    summary: Read an instance
    rights: &read '`service:read` on the service'
    takes: hash wait xds
    headers: X-Consul-ContentHash
    200: LocalService
    404: text
  GET /v1/agent/health/service/id/{id}:
    summary: Read an instance's health
    rights: *read
    takes: format
    200: LocalHealth|text It passes.
    404: LocalHealth|text It is unknown.
    429: LocalHealth|text It has a warning.
    503: LocalHealth|text It is critical or in maintenance.
  GET /v1/agent/health/service/name/{name}:
    summary: Read the health of a service's local instances
    takes: format
    200: LocalHealth[]|text All pass.
    404: LocalHealth[]|text There is none.
    429: LocalHealth[]|text The worst has a warning.
    503: LocalHealth[]|text The worst is critical or in maintenance.

  PUT /v1/agent/check/register:
    summary: Register a check
    rights: &check '`service:write` for a check of a service, else `node:write`'
    body: CheckDefinition
    headers: X-Weft-Warnings X-Weft-Code
    200: empty
    404: text The instance is unknown.
  PUT /v1/agent/check/deregister/{id}: {summary: Deregister a check, rights: *check, headers: X-Weft-Warnings X-Weft-Code, 200: empty, 404: text}
  GET /v1/agent/checks:
    summary: List this node's checks
    sees: checks with `node:read`, and those of a service also need `service:read`
    200: map<HealthCheck> By id.
  PUT /v1/agent/check/pass/{id}: &mark {summary: Mark a TTL check as passing, rights: *check, takes: note alive, 200: empty, 404: text}
  PUT /v1/agent/check/warn/{id}: {<<: *mark, summary: Mark a TTL check as warning}
  PUT /v1/agent/check/fail/{id}: {<<: *mark, summary: Mark a TTL check as critical}
  PUT /v1/agent/check/update/{id}: {<<: *mark, summary: Set a TTL check's status, takes: alive, body: CheckUpdate}
  PUT /v1/agent/maintenance: {summary: Set this node's maintenance mode, takes: enable! reason, headers: X-Weft-Warnings X-Weft-Code, 200: empty}

  GET /v1/agent/self: {summary: Read this process's configuration, 200: AgentSelf}
  GET /v1/agent/version: {summary: Read this process's version, 200: AgentVersion}
  GET /v1/agent/host: {summary: Read this machine's resources, 200: Host}
  GET /v1/agent/members:
    summary: List servers and agents
    sees: those with `node:read`
    takes: wan
    200: AgentMember[]
  GET /v1/agent/machine:
    summary: Find this machine's key
    rights: none, but the call must come from this machine
    200: LocalMachine
  GET /v1/agent/membership:
    summary: Read an agent's membership
    about: Only an agent serves it. It works while no server answers.
    rights: none, but the call must come from the agent's machine
    routeless: true
    200: Membership
    404: text The process is a server.
  PUT /v1/agent/reload: {summary: Reload the definition files, about: Valid files take effect even if another is invalid., headers: X-Weft-Warnings, 200: empty}
  PUT /v1/agent/token/{type}:
    summary: Set one of this process's own tokens
    rights: that right must come from a rule, unless the token has `acl:write`
    body: TokenSecret
    headers: X-Weft-Warnings
    200: empty
    401: text
    404: text The type is unknown.
  PUT /v1/agent/join/{address}: {summary: Check that an address is a member, about: 'There is no gossip, so it adds no member.', headers: X-Weft-Warnings, 200: empty}
  PUT /v1/agent/leave: {summary: Stop this process, about: A server stays a member. An agent takes its node away., headers: X-Weft-Warnings, 200: empty}
  PUT /v1/agent/force-leave/{node}: {summary: Remove a silent agent's node, about: A live node stays., headers: X-Weft-Warnings, 200: empty}

  GET /v1/agent/metrics: {summary: Read this process's metrics, takes: format.metrics, 200: Metrics|text}
  GET /v1/agent/metrics/stream: {summary: Stream this process's metrics, takes: seconds, 200: Metrics One line every ten seconds.}
  GET /v1/agent/monitor:
    summary: Stream this process's log
    about: Lines below the process's own `--log-level` do not appear.
    takes: loglevel logjson seconds
    200: text|object One line for each event.
  GET /v1/agent/metrics/sidecar:
    summary: Read a sidecar's metrics
    rights: &all '`service:read` on all services, and `node:read` on all nodes'
    takes: instance!
    200: text|bytes(application/openmetrics-text) In the format that `Accept` asks for.
    404: text
    503: text The sidecar gives no metrics.
  GET /v1/agent/metrics/application:
    summary: Read an application's metrics
    about: Its sidecar fetches them from `--metrics-path`.
    rights: '`service:read` on all services, and `node:read` and `agent:read` on all nodes'
    takes: instance!
    200: text|bytes(application/openmetrics-text) In the format that the application has chosen.
    404: text
    503: text The sidecar or the application gives no metrics.
  GET /v1/mesh/scrape-targets:
    summary: List targets for Prometheus
    about: Applications are listed only for a token that may read their metrics.
    rights: *all
    takes: via
    200: ScrapeTarget[] In the format of `http_sd_configs`.
  GET /v1/internal/dns: {summary: Answer a DNS query for an agent, sees: records with `service:read` and `node:read`, takes: dns! transport, internal: true}

bodies:
  CheckDefinition:
    ID CheckID: string Two names for the check's id.
    Name Notes: string
    ServiceID: string The instance. Without one, the check is of the node.
    Status: string The first status, `critical` by default.
    extends: Probe
    Args ScriptArgs: string[] A program to run, if scripts are enabled.
    AliasService AliasNode: string Mirror the health of this instance or node.
    SuccessBeforePassing FailuresBeforeWarning FailuresBeforeCritical OutputMaxSize: int
  CheckUpdate:
    Status!: enum(passing,warning,critical)
    Output: string
  ServiceDefinition:
    Name: string The service's name. Only a `SidecarService` may lack it.
    Service: string The same as `Name`.
    extends: Instance
    Check: CheckDefinition
    Checks: CheckDefinition[]
    Connect:
      Native: bool The application speaks the mesh's TLS itself.
      SidecarService: ServiceDefinition Also registers a sidecar. `{}` takes all defaults.
  TokenSecret:
    Token: string The token's secret.

answers:
  LocalService: {extends: Service} # the released schema also has the fields of a request
  AgentMember:
    Name Addr: string
    Port: int
    Tags: map<string>
    Status: int 1 is alive, and 4 is failed.
    ProtocolMin ProtocolMax ProtocolCur DelegateMin DelegateMax DelegateCur: int Always 2.
  AgentSelf:
    Config:
      Datacenter PrimaryDatacenter NodeName NodeID Revision BuildDate WeftVersion: string
      Version: string The version of Consul whose API is served.
      Server: bool
    DebugConfig:
      AdvertiseAddrLAN Datacenter PrimaryDatacenter NodeID NodeName DefaultIntentionPolicy Version: string
      ConnectEnabled DisableCoordinates DisableRemoteExec ServerMode: bool
      DNSAddrs GRPCAddrs GRPCTLSAddrs HTTPAddrs HTTPSAddrs: string[]
      DNSPort GRPCPort GRPCTLSPort HTTPPort HTTPSPort: int -1 is off. `GRPCPort` is the xDS port.
    Coord: Coordinate
    Member: AgentMember
    Stats: map<map<string>>
    Meta: map<string>
    xDS:
      Port: int
      Ports: {Plaintext TLS: int}
      SupportedProxies: map<string[]>
  AgentVersion: {HumanVersion SHA BuildDate FIPS: string}
  Host:
    about: Sizes are in bytes, and times in seconds.
    Memory: {total available used free: int, usedPercent: number}
    CPU: [{cpu: int, modelName: string}]
    Host: {hostname os kernelVersion kernelArch: string, uptime bootTime: int}
    Disk: {path: string, total free used: int}
    CollectionTime: int In Unix nanoseconds.
    Errors: string[]|null
  Membership:
    State: string `joined`, `joining`, `no server`, `expired`, `removed`, `clone`, `foreign cluster`, `wrong clock` or `no lease`.
    Reason Remedy: string
    Node Datacenter TrustDomain Address CertificateEnds: string
    LeaseAt: string The server that holds its lease.
    ClockAheadSeconds: int
    Ephemeral: bool The agent runs with `--ephemeral`, and all servers support that.
    Troubles: Trouble[] Those of this agent.
    Servers:
      Configured HTTPS GRPC Agent Foreign: string[]
  Metrics:
    Timestamp: string
    Gauges: [{Name: string, Value: number, Labels: map<string>}]
    Counters: [{Name: string, Count Sum: number, Labels: map<string>}]
    Points Samples: object[] Always empty.
  ScrapeTarget:
    targets: string[]
    labels: map<string>
