"""The filterable fields of the HTTP API's lists, by their JSON names."""

from weft.answers import catalog, intentions

from .fields import TEXT_MAP, Struct, fields_of, struct

_INDEXES = "CreateIndex ModifyIndex"

NODE = fields_of(catalog.Node)
CHECK = fields_of(catalog.HealthCheck)
SERVICE = fields_of(catalog.Service)
NODE_INFO = fields_of(catalog.NodeInfo)
CATALOG_SERVICE = fields_of(catalog.CatalogService)

# Only an agent's view of a service shows its datacenter, which is always that of its node.
HEALTH_ENTRY = Struct(
    fields_of(catalog.ServiceEntry).fields, aliases={("Service", "Datacenter"): ("Node", "Datacenter")}
)

INTENTION = fields_of(intentions.Intention)

CONFIG_ENTRY = struct(text="Kind Name Namespace Partition", number=_INDEXES, Meta=TEXT_MAP)

MEMBER = struct(text="Name Addr", number="Port Status", Tags=TEXT_MAP)
