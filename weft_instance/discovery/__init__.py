"""`--mesh-discovery`: a Consul HTTP API for one application (its "view"), whose catalog leads into the mesh.

`view` serves it, `lookups` and `own_instance` answer the routes that differ from the registry's, and `relay`
reaches the registry. `lending` serves an application without a token. `answers`, `addresses`,
`registration` and `state` decide without IO.

The view checks Host and Origin as the agent does. Without servers, it answers only `cached` and `stale`
queries. A registration under another name, or at /v1/catalog/register, passes through, and makes an instance
without a sidecar.
"""
