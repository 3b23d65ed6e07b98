"""Runs a service instance: its registration, its sidecar and its application. Begin with `supervisor.py`.
`daemon.py` holds the life cycle of servers and agents.
"""
