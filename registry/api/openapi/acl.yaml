title: ACLs
about: Tokens, policies, roles and logins, and the roles that clusters share. An update replaces the whole object. A write that would remove the last way to manage the cluster gets 409.

parameters:
  accessor: string The token's `AccessorID`. That of an imported token ends with `@PEER`.
  accessor.held: string Select this token. Without `@PEER`, it also selects the copies that were imported from peers.
  authmethod: string Only those of this auth method.
  bindingrule: string Only tokens from the binding rule with this id.
  cas: uint64 Write only if this is the `ModifyIndex`. Otherwise the answer is 409.
  credentials: enum(revoke,keep) `revoke`, the default, also ends the instances and credentials that the token has obtained, even if it has ended already.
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
    about: It revokes what the token has obtained, but for the instances that belong to their machines.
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

  PUT /v1/acl/policy: {summary: Create a policy, body: Policy, 200: Policy}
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

  PUT /v1/acl/role: {summary: Create a role, body: Role, 200: Role}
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
  GET /v1/internal/ui/oidc-auth-methods: {summary: List the names of the OIDC auth methods, internal: true, 200: "OidcMethod[]"}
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
    about: The tokens to which it has granted something end, as if they had expired.
    takes: cas
    headers: X-Weft-Warnings X-Weft-Peers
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
  Link ServiceIdentity NodeIdentity TemplatedPolicy Grants Login Runs Policy Role AuthMethod BindingRule: {}
  Token: &token
    ExpirationTTL: duration Only in a request that creates the token, in place of `ExpirationTime`.
  BootstrapToken: {<<: *token, ID!: ~}
  Authorization: {Resource! Access!: ~}
  TemplateVariables:
    Name: string The service or node that the policy is for.
  BootstrapRequest:
    BootstrapSecret: string The token's secret. The server makes one by default.
  CloneRequest:
    Description: string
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
  RoleImport:
    Ceiling!: Link The local policy that limits the rights of the peer's tokens.
    MaxStale: duration How long they work while the peer is cut off. Without it, the setting stays.
