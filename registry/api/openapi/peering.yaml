title: Peering
about: The links between clusters, and the services that cross them.
