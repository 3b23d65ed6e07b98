"""What runs one instance of a service. `supervisor/` runs its sidecar, and `runner/` its application."""
