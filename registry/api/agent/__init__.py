"""`/v1/agent/*`: this process and its services. Start with `routes.py`."""
