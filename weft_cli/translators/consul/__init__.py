"""Translates the state of a Consul datacenter, and plans the bridge to it."""
