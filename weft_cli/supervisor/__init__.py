"""Runs a service instance: its registration, its sidecar and its application."""
