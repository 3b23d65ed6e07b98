"""The data plane: one process beside each service instance, which carries its requests under mutual TLS.

`app` wires a sidecar, and `worker` wires one of its worker processes. `proxy` carries requests. `h2`, `http1`
and `policy` parse and decide for it, and do no IO. The other packages are the shell around the data path.
"""

from . import compiled

compiled.load()
