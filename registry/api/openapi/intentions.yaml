title: Intentions
about: Which service may call which. A `service-intentions` config entry shows the same intentions by destination.

parameters:
  by: enum(source,destination) The end that `name` is.
  cas: uint64 Write only if this is the intention's `ModifyIndex`. With 0, there must be none.
  destination: string The called service, or `*`.
  methods: flag Allow each caller only the gRPC methods that it has called.
  guards: flag Add `Notes`, if the token may read the destination's intentions.
  id: string The intention's `ID`.
  name: string[] A service. Repeat it for several.
  port: string[] Count only calls to this named port. Repeat it for several.
  source: string The calling service, `*`, `SERVICE@PEER` or `SERVICE@group:GROUP`.
  source-type: enum(consul) The only type.
  action: enum(allow,deny,delete) The change.

operations:
  PUT /v1/connect/intentions/exact:
    summary: Create or replace an intention
    rights: &write '`intention:write` on the destination'
    takes: source! destination! cas note gaps
    body: Intention The query names the two services. The body's names are ignored, but its `SourcePeer` or `SourceSamenessGroup` applies to the source.
    headers: X-Weft-Warnings
    200: bool
    409: text `cas` does not match. Or with `Ports`, no single intention can leave the other ports as they are.
  GET /v1/connect/intentions/exact:
    summary: Read an intention
    rights: &read '`intention:read` on the destination'
    takes: source! destination!
    200: Intention
    404: text
  DELETE /v1/connect/intentions/exact:
    summary: Delete an intention
    rights: *write
    takes: source! destination! cas note gaps
    headers: X-Weft-Warnings
    200: bool True, also if there was none.
    409: &changed text `cas` does not match.
  GET /v1/connect/intentions:
    summary: List intentions
    sees: those with `intention:read` on the destination, or on a local source
    200: Intention[]
  GET /v1/connect/intentions/match:
    summary: List the intentions that match a service
    rights: '`intention:read` on each name'
    sees: a peer's source with `intention:read` on the destination
    takes: by! name!
    200: map<Intention[]> By name, highest precedence first.
  GET /v1/connect/intentions/check:
    summary: Check whether intentions allow a call
    rights: '`service:read` on the destination'
    takes: source! destination! source-type guards
    200: IntentionCheck
  GET /v1/mesh/intention-preview:
    summary: Preview a change of an intention
    about: It counts the calls of the last hour that the change would have decided otherwise.
    rights: *read
    sees: an edge with `service:read` on both services
    takes: source! destination! action!
    200: IntentionPreview
  GET /v1/mesh/remaining-access:
    summary: Name the calls that are still allowed
    about: Ask after a deny, or after deleting an allow. A wildcard or a group covers each service that it matches.
    rights: *read
    sees: a call with `intention:read` on its destination
    takes: source! destination! port
    200: RemainingAccess
  GET /v1/mesh/learned-intentions:
    summary: Propose intentions from the calls of the last month
    rights: '`service:read` on all services, and `intention:read` on those that the answer names'
    takes: service methods
    200: LearnedIntentions
    409: text With `methods`, a server does not answer.
  POST /v1/agent/connect/authorize:
    summary: Authorise a connection
    about: An intention with `Permissions` counts as a denial.
    rights: '`service:write` on the target'
    body: ConnectionRequest
    200: ConnectionDecision
  POST /v1/connect/intentions:
    summary: Create an intention with an id
    about: It never replaces an intention.
    rights: *write
    takes: note gaps
    body: Intention
    headers: X-Weft-Warnings
    200: Created
  GET /v1/connect/intentions/{id}: {summary: Read an intention by id, rights: *read, 200: Intention, 404: text}
  PUT /v1/connect/intentions/{id}:
    summary: Update an intention by id
    about: Its source and destination cannot change.
    rights: *write
    takes: cas note gaps
    body: Intention
    headers: X-Weft-Warnings
    200: Created
    404: text
    409: *changed
  DELETE /v1/connect/intentions/{id}:
    summary: Delete an intention by id
    rights: *write
    takes: cas note gaps
    headers: X-Weft-Warnings
    200: bool
    404: text
    409: *changed

bodies:
  Intention:
    Ports: string[] Only in a request to `/exact`, with the `Action` deny. The server writes `Permissions` that deny these ports, and repeat the present decision on the others.
  ConnectionRequest:
    Target!: string The called service.
    ClientCertURI!: string The caller's SPIFFE id.
    ClientCertSerial: string Ignored.
