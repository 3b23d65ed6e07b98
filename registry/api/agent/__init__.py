"""`/v1/agent/*`: this process and its services."""
