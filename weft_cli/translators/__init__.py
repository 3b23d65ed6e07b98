"""Sans-IO. Translates the configuration of App Mesh, Consul and Istio into a plan. Begin with `plan.py`.

A translator reads its input through `source.Field`, so the plan can list every unread field. If Weft cannot
express an access rule, the translator denies. If it cannot deny, it adds a `wider` note.
"""
