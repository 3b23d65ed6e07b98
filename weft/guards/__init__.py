"""Says which access controls ("guards") a call must pass to reach a port of a service. Sans-IO.

It reads compiled resources. So a gateway enforces the same guards that plans and checks report.
"""
