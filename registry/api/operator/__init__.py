"""Running the cluster: servers, agents, secrets and snapshots."""
