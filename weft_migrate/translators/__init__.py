"""Translates App Mesh, Consul and Istio configuration into a migration plan. Begin with `plan.py`. Sans-IO.

A translator reads its input through `source.Field`, so the plan can list every unread field. If Weft cannot
express an access rule, the translator denies the affected calls. If that is impossible too, it adds a `wider`
note, which warns that Weft would allow more than the original.
"""
