title: Peering
about: The links between clusters, and the services that cross them.

parameters:
  dry-run: bool Only check this side, and warn.
  name: string The peering's name.

operations:
  POST /v1/peering/token:
    summary: Create a peering token
    about: It works once, and voids an unused older token. Renewing a peering that shares roles also needs `acl:write`.
    body: PeeringRequest
    200: PeeringToken
  POST /v1/peering/establish:
    summary: Redeem a peering token
    about: Renewing a peering that shares roles also needs `acl:write`.
    takes: dry-run
    body: PeeringRequest
    200: PeeringWarnings
  GET /v1/peerings:
    summary: List peerings
    sees: &services the names of services with `service:read`
    200: Peering[]
  GET /v1/peering/{name}: {summary: Read a peering, sees: *services, 200: Peering, 404: text}
  DELETE /v1/peering/{name}: {summary: Delete a peering, about: Its imports and roots go with it., headers: X-Weft-Warnings, 200: empty}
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

answers:
  PeeringWarnings:
    Warnings?: string[]
  PeeringToken: {PeeringToken: string, extends: PeeringWarnings}
  Peering:
    ID Name PeerID PeerServerName: string
    State: enum(PENDING,ESTABLISHING,ACTIVE,FAILING,TERMINATED)
    Meta: map<string>|null
    PeerCAPems PeerServerAddresses: string[] Empty unless this side dials.
    StreamStatus:
      ImportedServices ExportedServices: string[]
      LastHeartbeat LastReceive LastSend: time|null
    Remote: {Partition Datacenter TrustDomain: string}
    Link:
      Dials Connected: bool
      Address LastError: string
      Connections: int The connections since the last peering token.
      AgeSeconds: number|null The time since the peer confirmed the imports.
      LastChangeAgeSeconds RoundTripMs: number|null
      ChangesWaiting ChangesUnacknowledged: int|null
      HasActiveRoot: bool The peer has acknowledged this cluster's active root.
      Gateways: int The peer's healthy mesh gateways.
      TokenExpirationTime: time|null The end of an unused token.
      SharedRoles?:
        Exported Imported: int
        Problems: string[]
      ExportedNotAllowed: string[] Exported services that no intention lets the peer call.
      AllowedNotExported: string[] The reverse.
      Warnings: string[]
    CreateIndex ModifyIndex: int
  ExportedName:
    Service: string
    Consumers:
      Peers Partitions: string[]
  ImportedServices:
    Partition: string
    ImportedServices: [{Service SourcePeer: string}]
