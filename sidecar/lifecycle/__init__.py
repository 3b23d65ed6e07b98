"""How a sidecar starts to serve, and how it hands over to a successor (Envoy's hot restart).

`serving` starts the data path on the listening `sockets`. `reload` asks for a `successor`, and `handover`
passes the sockets to it. Each Unix socket then gets a `twin`. `supervised` says what a sidecar asks of
its supervisor.
"""
