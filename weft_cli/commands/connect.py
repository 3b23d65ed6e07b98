"""`weft connect`: data planes other than Weft's sidecar."""

import click

from .connect_envoy import envoy
from .connect_grpc import grpc


@click.group(commands=[envoy, grpc])
def command() -> None:
    """Use Envoy or proxyless gRPC as the data plane of a service.

    Options take one dash, as in Consul, or two.
    """
