"""Running the cluster: servers, agents, secrets and snapshots. Start with `servers.py`."""
