title: Intentions
about: Which service may call which. A `service-intentions` config entry shows the same intentions by destination.

operations:
  POST /v1/agent/connect/authorize:
    summary: Authorise a connection
    about: An intention with `Permissions` counts as a denial.
    rights: '`service:write` on the target'
    body: ConnectionRequest
    200: ConnectionDecision
bodies:
  ConnectionRequest:
    Target!: string The called service.
    ClientCertURI!: string The caller's SPIFFE id.
    ClientCertSerial: string Ignored.
