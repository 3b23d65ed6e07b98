title: Catalog and health
about: The nodes, service instances and checks of the whole cluster, and prepared queries on them.

parameters:
  connect: bool Return the service's proxies and native instances.
  gateway: string The gateway's service name.
  id: string The query's `ID`.
  id.or-name: string The query's `ID` or `Name`.
  kind: string The service's kind. It is empty for an ordinary service.
  limit: int The most instances to return.
  near: string Sort by the distance from this node. `_agent` is the node that is asked.
  node-meta: string[] Only nodes with this `KEY:VALUE`. All must match.
  passing: bool Only instances whose checks all pass.
  state: string `passing`, `warning`, `critical` or `any`.
  tag: string[] Only instances with this tag. All must match.

operations:
  GET /v1/catalog/datacenters:
    summary: List datacenters
    200: string[] Only this cluster's.
  GET /v1/catalog/nodes:
    summary: List nodes
    sees: &nodes nodes with `node:read`
    takes: node-meta near
    200: Node[]
  GET /v1/catalog/node/{node}:
    summary: Read a node with its instances by id
    sees: &instances instances with `service:read` and `node:read`
    200: NodeServices|null Null for an unknown node.
  GET /v1/catalog/node-services/{node}:
    summary: Read a node with a list of its instances
    sees: *instances
    200: NodeServiceList|null Null for an unknown node.
  GET /v1/catalog/services:
    summary: List services
    sees: services with `service:read`
    takes: node-meta
    200: map<string[]> The tags by service name.
  GET /v1/catalog/service/{service}:
    summary: List a service's instances
    sees: *instances
    takes: tag node-meta near
    200: CatalogService[]
  GET /v1/catalog/connect/{service}:
    summary: List a service's proxies and native instances
    sees: *instances
    takes: tag node-meta near
    200: CatalogService[]
  GET /v1/catalog/gateway-services/{gateway}:
    summary: List the services behind a gateway
    sees: services with `service:read` on them and on the gateway
    200: GatewayService[]

  GET /v1/health/service/{service}: &health
    summary: List a service's instances with their checks
    sees: *instances
    takes: passing tag node-meta near
    200: ServiceEntry[]
  GET /v1/health/connect/{service}: {<<: *health, summary: List a service's proxies with their checks}
  GET /v1/health/ingress/{service}: {<<: *health, summary: List a service's ingress gateways with their checks}
  GET /v1/health/checks/{service}: &checks
    summary: List a service's checks
    sees: checks with `node:read`, and those of a service also need `service:read`
    takes: node-meta near
    200: HealthCheck[]
  GET /v1/health/node/{node}: {<<: *checks, summary: List a node's checks}
  GET /v1/health/state/{state}: {<<: *checks, summary: List the checks in a state}

  POST /v1/query:
    summary: Create a prepared query
    rights: &write '`query:write` on its name, if it has one'
    body: PreparedQuery
    200: Created
  GET /v1/query:
    summary: List prepared queries
    sees: named queries with `query:read`, and the others with `acl:write`
    200: PreparedQuery[]
  GET /v1/query/{id}:
    summary: Read a prepared query
    rights: &read '`query:read` on its name, if it has one'
    200: PreparedQuery[] A list of one.
    404: text
  PUT /v1/query/{id}: {summary: Update a prepared query, about: Keeping its `Token` by sending `<hidden>` needs `acl:write`. Leaving it out removes it., rights: *write, body: PreparedQuery, 200: empty, 404: text}
  DELETE /v1/query/{id}: {summary: Delete a prepared query, rights: *write, 200: empty}
  GET /v1/query/{id}/execute:
    summary: Run a prepared query
    about: A query with a `Token` runs with the rights of that token.
    sees: *instances
    takes: id.or-name near limit connect
    200: QueryResult
    404: text
  GET /v1/query/{id}/explain: {summary: Fill in a query's template, rights: *read, takes: id.or-name, 200: ExplainedQuery, 404: text}

  PUT /v1/coordinate/update: {summary: Report a node's coordinate, rights: '`node:write` on the node', body: NodeCoordinate, 200: empty, 404: text}
  GET /v1/coordinate/nodes:
    summary: List the coordinates that clients have reported
    sees: *nodes
    200: NodeCoordinate[]
  GET /v1/coordinate/node/{node}:
    summary: Read a node's coordinate
    rights: '`node:read` on the node'
    200: NodeCoordinate[] A list of one.
    404: text
  GET /v1/coordinate/datacenters:
    summary: List the servers' coordinates
    sees: *nodes
    200: DatacenterCoordinates[]

  GET /v1/internal/ui/services:
    summary: Summarise each service
    sees: *instances
    200: ServiceSummary[]
  GET /v1/internal/ui/nodes:
    summary: List nodes with their instances and checks
    sees: *instances
    200: NodeInfo[]
  GET /v1/internal/ui/node/{node}: {summary: Read a node with its instances and checks, sees: *instances, 200: NodeInfo, 404: text}
  GET /v1/internal/ui/catalog-overview: {summary: Count the catalog by health, sees: *instances, 200: CatalogOverview}
  GET /v1/internal/ui/service-topology/{service}:
    summary: List a service's registered upstreams and downstreams
    sees: *instances
    takes: kind!
    200: Topology
  GET /v1/internal/ui/node-summaries: {summary: List nodes in short, sees: *instances, internal: true}

bodies:
  PreparedQuery PreparedQueryService: {Service!: ~}
  PreparedQueryTemplate PreparedQueryServiceFailover PreparedQueryDNS QueryTarget: {}
  Coordinate:
    Vec!: number[] Eight numbers.
    Error Adjustment Height: number
  NodeCoordinate: {Node! Segment: string, Coord: Coordinate}

answers:
  GatewayService:
    Gateway Service: {Name: string}
    GatewayKind Peer? Protocol? SNI? CAFile? CertFile? KeyFile?: string
    Port?: int
    Hosts?: string[]
    FromWildcard?: bool
  DatacenterCoordinates:
    Datacenter AreaID: string
    Coordinates: NodeCoordinate[]
  Summary:
    Name Datacenter: string
    Tags Nodes ExternalSources: string[]
    InstanceCount ChecksPassing ChecksWarning ChecksCritical: int
    ConnectNative ConnectedWithProxy: bool
  ServiceSummary:
    extends: Summary
    Kind?: string
    GatewayConfig:
      AssociatedServiceCount?: int
    ConnectedWithGateway: bool
  HealthCounts:
    Name?: string
    Total Passing Warning Critical: int
  CatalogOverview:
    Nodes Services Checks: HealthCounts[]
  Topology:
    Protocol: string
    TransparentProxy FilteredByACLs: bool
    Upstreams Downstreams:
      - extends: Summary
        TransparentProxy: bool
        Source PeerName?: string
        Intention?: {DefaultAllow Allowed HasPermissions HasExact: bool, ExternalSource: string}
