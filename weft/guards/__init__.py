"""Says which guards stand between a caller and a port of a service. Sans-IO.

It reads compiled resources. So a gateway enforces the same guards that plans and checks report.
"""
