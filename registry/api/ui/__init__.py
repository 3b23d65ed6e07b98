"""Serves browsers: the UI's files, sessions, and `/v1/internal/ui/*`. Start with `gate.py`."""
