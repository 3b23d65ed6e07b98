"""The parameters and rights that several reads of the catalog share."""

from ..http import parameters
from ..http.operation import Sees

NODE = parameters.text("node", "The node's name.")
SERVICE = parameters.text("service", "The service's name.")
SEES_NODES = Sees("nodes with `node:read`")
SEES_INSTANCES = Sees("instances with `service:read` and `node:read`")
