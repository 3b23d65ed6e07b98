"""Sans-IO. Translates the configuration of App Mesh, Consul and Istio into a plan for Weft.

A translator reads its input through `source.Field`, so the plan names every field that it did not read. Where
Weft cannot express an access rule, the translator denies. Where it cannot deny, it adds a `wider` note.
"""
