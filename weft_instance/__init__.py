"""What runs one instance of a service, for `weft run`, `weft sidecar` and the units of `weft enable`.

`supervisor/` registers the instance and runs its sidecar. `runner/` runs its application, under `weft run`.
"""
