"""Nodes, services and their health. Start with `health.py` for reads and `write.py` for writes."""
