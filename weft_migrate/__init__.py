"""`weft migrate`: moves a mesh from App Mesh, Consul or Istio to Weft.

`translators/` makes a plan, and `apply.py` shows and applies it. `bridge_process.py` bridges to Consul.
"""
