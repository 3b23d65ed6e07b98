"""Builds what a release ships. `make dist` runs `__main__`."""
