"""Runs an instance in one process: its registration, health and sidecar. Begin with `supervisor.py`."""
