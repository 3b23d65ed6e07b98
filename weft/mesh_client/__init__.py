"""The client of weft.mesh.v1. A sidecar uses it for itself, and an agent for each xDS proxy."""

DATA_PLANE_KEY = "weft-data-plane"
"""In the initial metadata of a subscription whose server takes DataPlane reports."""

PROBLEMS_MAX = 16
"""An Ack names so many parts that failed alone, and counts the rest."""
