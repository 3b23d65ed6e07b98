"""Nodes, services and their health."""
