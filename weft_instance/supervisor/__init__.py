"""The supervisor runs one instance's registration, health checks and sidecar in one process.

Begin with `supervisor.py`.
"""
