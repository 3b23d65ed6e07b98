title: Catalog and health
about: The nodes, service instances and checks of the whole cluster, and prepared queries on them.
