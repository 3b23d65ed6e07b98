title: ACLs
about: Tokens, policies, roles and logins, and the roles that clusters share. An update replaces the whole object.

parameters:
  accessor: string The token's `AccessorID`. That of an imported token ends with `@PEER`.
  accessor.held: string Select this token. Without `@PEER`, it also selects the copies that were imported from peers.
  authmethod: string Only those of this auth method.
  bindingrule: string Only tokens from the binding rule with this id.
  cas: uint64 Write only if this is the `ModifyIndex`. Otherwise the answer is 409.
  credentials: enum(revoke) Also revoke the credentials that the token issued, even if it is already deleted.
  ended: bool Also list the ended tokens of logins whose credentials still work.
  expanded: flag Add the token's policies and roles in full.
  id: string The object's `ID`.
  imported: bool Also list those that peers share with this cluster.
  issuer: string With `subject`, only logins of this issuer.
  name: string The object's `Name`.
  name.template: string The template's name, such as `builtin/service`.
  orphaned: bool Select the tokens of peers that no longer work here, but hold a credential or a session.
  peer: string The peering's name.
  policy: string Only those with the policy of this id.
  role: string Only tokens with the role of this id.
  role.name: string The name of a local role.
  servicename: string Only tokens with this service identity. It excludes `authmethod`.
  subject: string Only tokens from logins of this subject.

operations:
  PUT /v1/acl/bootstrap:
    summary: Create the first management token
    about: It works once, and not at all if a server is configured with a management token.
    body?: BootstrapRequest
    200: BootstrapToken
  PUT /v1/acl/token:
    headers: X-Weft-Warnings
    summary: Create a token
    body: Token
    200: Token
    409: text The `AccessorID` is in use.
  GET /v1/acl/tokens:
    summary: List tokens
    takes: policy role authmethod servicename subject bindingrule imported ended index wait
    200: Token[]
  GET /v1/acl/token/{accessor}:
    summary: Read a token
    about: An unknown token gets 403, as in Consul.
    takes: expanded index wait
    200: Token
  GET /v1/acl/token/self:
    summary: Read the request's own token
    rights: none
    takes: expanded index wait
    200: Token
  PUT /v1/acl/token/{accessor}:
    headers: X-Weft-Warnings X-Weft-Peers
    summary: Update a token
    about: Its ids, its auth method, its expiry and `Local` cannot change.
    takes: cas
    body: Token
    200: Token
    404: text
    409: text
  PUT /v1/acl/token/{accessor}/clone:
    headers: X-Weft-Warnings X-Weft-Peers
    summary: Copy a token
    body?: CloneRequest
    200: Token The copy, with new ids.
  DELETE /v1/acl/token/{accessor}:
    summary: Delete a token
    takes: cas credentials
    headers: X-Weft-Credentials X-Weft-Credential-Holders X-Weft-Unlinked-Credentials X-Weft-Warnings X-Weft-Peers
    200: bool
    404: text
    409: text
  GET /v1/acl/holdings:
    summary: List what a person or a token holds
    about: Give one of `subject`, `accessor` and `orphaned`. The answer has no secrets. Without `acl:write`, the names of
      credentials, sessions and made tokens are `<hidden>`.
    takes: subject issuer accessor.held orphaned
    200: Holdings
  POST /v1/internal/acl/authorize:
    summary: Check rights of the request's own token
    rights: none
    body: Authorization[] At most 64.
    200: Authorization[]

  PUT /v1/acl/policy: {summary: Create a policy, body: Policy, headers: X-Weft-Warnings, 200: Policy}
  GET /v1/acl/policies:
    summary: List policies
    takes: index wait
    200: Policy[] Without their `Rules`.
  GET /v1/acl/policy/{id}: {summary: Read a policy, takes: index wait, 200: Policy, 404: text}
  GET /v1/acl/policy/name/{name}: {summary: Read a policy by name, takes: index wait, 200: Policy, 404: text}
  PUT /v1/acl/policy/{id}: {summary: Update a policy, takes: cas, body: Policy, headers: X-Weft-Warnings X-Weft-Peers, 200: Policy, 404: text, 409: text}
  DELETE /v1/acl/policy/{id}: {summary: Delete a policy, takes: cas, headers: X-Weft-Warnings X-Weft-Peers, 200: bool, 404: text, 409: text}
  GET /v1/impact/policy/{id}: {summary: Say what deleting a policy would cut off, 200: "string[] The warnings that the deletion would have."}
  GET /v1/acl/templated-policies: {summary: List policy templates, 200: map<PolicyTemplate> By name.}
  GET /v1/acl/templated-policy/name/{name}: {summary: Read a policy template, takes: name.template, 200: PolicyTemplate, 404: text}
  POST /v1/acl/templated-policy/preview/{name}:
    summary: Preview the policy that a template makes
    takes: name.template
    body?: TemplateVariables
    200: Policy
    404: text

  PUT /v1/acl/role: {summary: Create a role, body: Role, headers: X-Weft-Warnings, 200: Role}
  GET /v1/acl/roles:
    summary: List roles
    takes: policy imported index wait
    200: Role[]
  GET /v1/acl/role/{id}: {summary: Read a role, takes: index wait, 200: Role, 404: text}
  GET /v1/acl/role/name/{name}: {summary: Read a role by name, takes: index wait, 200: Role, 404: text}
  PUT /v1/acl/role/{id}: {summary: Update a role, takes: cas, body: Role, headers: X-Weft-Warnings X-Weft-Peers, 200: Role, 404: text, 409: text}
  DELETE /v1/acl/role/{id}: {summary: Delete a role, takes: cas, headers: X-Weft-Warnings X-Weft-Peers, 200: bool, 404: text, 409: text}

  POST /v1/acl/login: {summary: Exchange a JWT for a token, body: LoginRequest, 200: Token}
  POST /v1/acl/oidc/auth-url: {summary: Begin an OIDC sign-in in a browser, body: OidcAuthUrlRequest, 200: OidcAuthUrl, 502: &provider text The provider has failed.}
  POST /v1/acl/oidc/callback: {summary: Exchange the provider's redirect for a token, body: OidcCallbackRequest, 200: Token, 502: *provider}
  POST /v1/acl/oidc/device-auth: {summary: Begin an OIDC sign-in on a device, body: OidcDeviceRequest, 200: OidcDeviceGrant, 502: *provider}
  POST /v1/acl/oidc/device-token: {summary: Poll for the token of a device, body: OidcPollRequest, 200: Token, 202: OidcPending, 502: *provider}
  GET /v1/internal/ui/oidc-auth-methods: {summary: List the names of the OIDC auth methods, internal: true}
  POST /v1/acl/logout:
    headers: X-Weft-Warnings X-Weft-Peers
    summary: Delete the request's own token
    rights: none, but the token must come from a login in this cluster
    200: bool
  PUT /v1/acl/auth-method: {summary: Create an auth method, body: AuthMethod, headers: X-Weft-Warnings, 200: AuthMethod, 409: text The name is in use.}
  GET /v1/acl/auth-methods:
    summary: List auth methods
    takes: index wait
    200: AuthMethod[] Without their `Config`.
  GET /v1/acl/auth-method/{name}: {summary: Read an auth method, takes: index wait, 200: AuthMethod, 404: text}
  PUT /v1/acl/auth-method/{name}: {summary: Update an auth method, takes: cas, body: AuthMethod, headers: X-Weft-Warnings, 200: AuthMethod, 404: text, 409: text}
  DELETE /v1/acl/auth-method/{name}:
    headers: X-Weft-Warnings X-Weft-Peers
    summary: Delete an auth method
    about: Its binding rules and tokens go with it.
    takes: cas
    200: bool
    404: text
    409: text
  PUT /v1/acl/binding-rule: {summary: Create a binding rule, body: BindingRule, headers: X-Weft-Warnings, 200: BindingRule}
  GET /v1/acl/binding-rules:
    summary: List binding rules
    takes: authmethod index wait
    200: BindingRule[]
  GET /v1/acl/binding-rule/{id}: {summary: Read a binding rule, takes: index wait, 200: BindingRule, 404: text}
  PUT /v1/acl/binding-rule/{id}: {summary: Update a binding rule, takes: cas, body: BindingRule, headers: X-Weft-Warnings, 200: BindingRule, 404: text, 409: text}
  DELETE /v1/acl/binding-rule/{id}:
    summary: Delete a binding rule
    about: Its tokens stay valid, and the warnings name them.
    takes: cas
    headers: X-Weft-Warnings
    200: bool
    404: text
    409: text

  PUT /v1/acl/export/{peer}:
    summary: Export a role to a peer
    about: Its tokens work there once the peer accepts, unless they are `Local`.
    takes: role.name!
    headers: X-Weft-Warnings
    200: bool
    404: text
  DELETE /v1/acl/export/{peer}: {summary: Stop exporting a role, takes: role.name!, 200: bool, 404: text}
  PUT /v1/acl/import/{peer}: {summary: Accept a peer's roles, body: RoleImport, headers: X-Weft-Warnings, 200: bool, 404: text}
  DELETE /v1/acl/import/{peer}: {summary: Stop accepting a peer's roles, about: All its tokens stop working here., headers: X-Weft-Warnings, 200: bool, 404: text}
  PUT /v1/acl/block/{accessor}: {summary: Block an imported token, about: This works while its home is cut off. The block outlives the peering., headers: X-Weft-Warnings, 200: bool, 404: text}
  DELETE /v1/acl/block/{accessor}: {summary: Unblock an imported token, 200: bool, 404: text}
  GET /v1/acl/peers:
    summary: List what is shared with each peer
    200: RoleSharing[]
  GET /v1/acl/replication: {summary: Read the state of ACL replication, about: It is always off., 200: Replication}

bodies:
  Link:
    about: A policy or role. A request gives `ID` or `Name`.
    ID Name: string
  TemplateVariables:
    Name: string The service or node that the policy is for.
  Grants:
    Policies: Link[]
    ServiceIdentities:
      - ServiceName: string The service to register and to act as.
        Datacenters: string[] Where it applies. Empty means everywhere.
    NodeIdentities:
      - NodeName Datacenter: string
    TemplatedPolicies:
      - TemplateName: string
        TemplateVariables: map<string> `Name` is the service or node. Answers also have it as `name`, and the two must agree.
        Datacenters: string[]
    SharedWith: string[] Read-only. The peers that it is exported to.
    Home: string Read-only. The peer that it is imported from.
    Hash: string Read-only. It changes with the content.
    CreateIndex ModifyIndex: int Read-only.
  Token:
    AccessorID: string The public id, a UUID. The server makes one by default.
    SecretID: string What clients send. The server makes one by default. Reading another token's secret needs `acl:write`.
    Description: string
    Roles: Link[]
    extends: Grants
    Local: bool A local token never works at a peer.
    ExpirationTTL: duration Only in a request that creates the token, in place of `ExpirationTime`.
    ExpirationTime: time
    CreateTime: time Read-only.
    AuthMethod: string Read-only. The auth method of the login that made it.
    Login:
      about: Read-only. What the login has verified.
      Issuer Subject: string
      Name: string What an OIDC provider calls the person. Only `Subject` identifies them.
      BindingRules: string[] The ids of the rules that matched.
    Ended: bool Read-only. The token is gone, but credentials that it issued still work.
    Blocked: bool Read-only. Whether this cluster blocks the imported token.
    ExpandedPolicies: Policy[] Read-only. With `expanded`. For an imported token, its rights within the ceiling.
    ExpandedRoles: Role[] Read-only. With `expanded`.
    NamespaceDefaultPolicyIDs NamespaceDefaultRoleIDs: string[]|null Always null.
    AgentACLDefaultPolicy AgentACLDownPolicy ResolvedByAgent: string Always empty.
  BootstrapRequest:
    BootstrapSecret: string The token's secret. The server makes one by default.
  CloneRequest:
    Description: string
  Authorization:
    Resource!: string Such as `service`, `key` or `operator`.
    Segment: string The name of the service, key or other object.
    Access!: enum(read,list,write)
    Allow: bool Only in the answer.
  Policy:
    ID: string The server sets it.
    Name: string Unique. An update without one keeps it.
    Description: string
    Rules: string HCL or JSON. An update without them erases them, unless it has the `Hash` of a listed policy.
    Datacenters: string[] Where it applies. Empty means everywhere.
    Hash: string|null Read-only. It changes with the content.
    CreateIndex ModifyIndex: int Read-only.
  Role:
    ID: string The server sets it.
    Name: string Unique. An update without one keeps it.
    Description: string
    extends: Grants
    Rules: string[] Read-only. The rules of an imported role, before the ceiling.
    Error: string Read-only. Why the import failed.
  LoginRequest:
    AuthMethod!: string
    BearerToken!: string The JWT.
    Meta: map<string> It goes into the token's description, unverified.
  OidcAuthUrlRequest:
    AuthMethod!: string
    RedirectURI!: string One of the method's `AllowedRedirectURIs`. The port of a loopback address may differ.
    ClientNonce: string A random secret. The callback needs the same.
    Meta: map<string> It goes into the token's description, unverified.
  OidcCallbackRequest:
    AuthMethod!: string
    State! Code!: string From the provider's redirect. A state lasts ten minutes, and gives one token.
    ClientNonce: string
    Iss: string The redirect's `iss` (RFC 9207), or empty if it has none. Without this field, it is not checked.
  OidcDeviceRequest:
    AuthMethod!: string
    ClientNonce: string A random secret. Each poll needs the same.
    Meta: map<string> It goes into the token's description, unverified.
  OidcPollRequest:
    AuthMethod! State!: string
    ClientNonce: string
  AuthMethod:
    Name: string
    Type: string `jwt` or `oidc`.
    DisplayName Description: string
    MaxTokenTTL: duration The life of its tokens. `0s` means no end.
    TokenLocality: string `local`, the default, or `global`. Only global tokens work at peers.
    Config: object For `jwt`, give `JWTValidationPubKeys`, `JWKSURL` or `OIDCDiscoveryURL`. The other keys are `JWKSCACert`,
      `OIDCDiscoveryCACert`, `JWTSupportedAlgs`, `BoundIssuer`, `BoundAudiences`, `ClaimMappings`, `ListClaimMappings`,
      `ExpirationLeeway`, `NotBeforeLeeway` and `ClockSkewLeeway`. For `oidc`, give `OIDCDiscoveryURL`, `OIDCClientID`,
      `OIDCClientSecret` and `AllowedRedirectURIs`. Its other keys are `OIDCDiscoveryCACert`, `OIDCScopes`, `OIDCACRValues`,
      `JWTSupportedAlgs`, `BoundAudiences`, `ClaimMappings`, `ListClaimMappings` and `VerboseOIDCLogging`.
      Keys read back as they were spelt. The secret reads as `<hidden>`, which keeps it in an update.
    CreateIndex ModifyIndex: int Read-only.
  BindingRule:
    ID: string The server sets it.
    AuthMethod: string It cannot change.
    Description: string
    Selector: string A filter on the claims in `value` and `list`. Empty matches every login.
    BindType: BindType
    BindName: string What the token gets. It may hold a claim, as in `${value.team}`.
    BindVars: map<string> The variables of a templated policy.
    CreateIndex ModifyIndex: int Read-only.
  RoleImport:
    Ceiling!: Link The local policy that limits the rights of the peer's tokens.
    MaxStale: duration How long they work while the peer is cut off. Without it, the setting stays.

answers:
  OidcAuthUrl:
    AuthURL: string Where to send the browser. Its parameter `state` comes back in the redirect.
  OidcDeviceGrant:
    State: string For the polls.
    UserCode VerificationURI: string The user enters the code at this address.
    VerificationURIComplete: string The address with the code in it. It may be empty.
    ExpiresIn Interval: int In seconds. Wait `Interval` before each poll.
  OidcPending:
    Status: string `authorization_pending`, or `slow_down`, which adds five seconds to the interval.
  BootstrapToken:
    extends: Token
    ID: string The same as `SecretID`.
  Holdings:
    TrustDomain Datacenter: string
    Tokens:
      - AccessorID: string
        Login?:
          Issuer Subject: string
        Home?: string The peer that it is or was imported from.
        Blocked?: bool
        Ended?: bool The token is gone.
        ReadsSecrets: bool It has `acl:write`.
        Credentials: string[] Instance keys, and `service/NAME` for a service's certificate.
        Sessions: string[] Their ids.
    Made:
      - Kind: enum(token,join-token,agent,peering-token,peering)
        ID: string For an agent its node, and for a peering or its token the peer's name.
        Description: string
        UsedBy?: string The last node that joined with it.
        Renews?: bool The peering token is for an established peering.
    Unrecorded: map<int> By kind, how many objects have no recorded maker.
    AuthMethods: string[] With `subject`, the methods by which a new login may succeed.
    Peers:
      - Name: string
        TrustDomain: string Empty if the peering is deleted.
        MayHold: bool It shares or shared roles with this cluster, so ask it too.
        CutOff: bool No revocation reaches it now.
  PolicyTemplate:
    TemplateName Description: string
    Schema: string The JSON Schema of its variables.
    Template: string Its rules.
  RoleSharing:
    Peer: string
    Export:
      Roles: string[]
      Index: int The index of this cluster's ACLs.
      ConfirmedIndex: int The peer has applied all changes up to this one.
    Import: ImportedRoles|null Null unless this cluster accepts the peer's roles.
    Problems: string[]
  ImportedRoles:
    Roles: string[]
    Tokens: int
    Blocked: string[] The ids of blocked tokens.
    Ceiling: Link|null Null if the policy is missing, or not valid here.
    MaxStale: duration
    Synced: bool Whether the open stream has sent all roles and tokens.
    LagSeconds: number|null The time since the peer confirmed them.
  Replication:
    Enabled Running: bool
    SourceDatacenter ReplicationType: string
    ReplicatedIndex ReplicatedTokenIndex: int
    LastSuccess LastError: time
