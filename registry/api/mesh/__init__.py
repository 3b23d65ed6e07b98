"""`/v1/mesh/*`: the endpoints that Weft adds to those of Consul. Start with `routes.py`."""
