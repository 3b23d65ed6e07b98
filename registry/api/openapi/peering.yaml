title: Peering
about: The links between clusters, and the services that cross them.

parameters:
  dry-run: bool Only check this side, and warn.
  inherit: bool Let a new peering inherit the intentions and config entries of a deleted one of that name.
  name: string The peering's name.

operations:
  POST /v1/peering/token:
    summary: Create a peering token
    about: It works once, and voids an unused older token. Renewing a peering that shares roles also needs `acl:write`.
    takes: inherit
    body: PeeringRequest
    200: PeeringToken
    409: &leftovers text The peering would inherit from a deleted one.
  POST /v1/peering/establish:
    summary: Redeem a peering token
    about: Renewing a peering that shares roles also needs `acl:write`.
    takes: dry-run inherit
    body: PeeringRequest
    200: PeeringWarnings
    409: *leftovers
  GET /v1/peerings:
    summary: List peerings
    sees: &services the names of services with `service:read`
    200: Peering[]
  GET /v1/peering/{name}: {summary: Read a peering, sees: *services, 200: Peering, 404: text}
  DELETE /v1/peering/{name}: {summary: Delete a peering, about: Its imports and roots go with it., takes: cas, headers: X-Weft-Warnings, 200: empty, 409: text}
  GET /v1/impact/peering/{name}: {summary: Say what deleting a peering would cut off, 200: "string[] The warnings that the deletion would have."}
  GET /v1/exported-services:
    summary: List exported services
    sees: the services behind `*` with `service:read`
    200: ExportedName[]
  GET /v1/imported-services: {summary: List imported services, 200: ImportedServices}

bodies:
  PeeringRequest:
    PeerName!: string This cluster's name for the other.
    PeeringToken: string The token to redeem.
    ServerExternalAddresses: string[] Where the peer reaches this cluster. When redeeming, where to reach the peer.
    ExpirationTTL: duration The life of a new token.
    Meta: map<string>
