"""The client of weft.mesh.v1. A sidecar uses it for itself, and an agent for each xDS proxy."""
