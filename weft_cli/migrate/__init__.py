"""Shows and applies the plans that `translators` makes, and runs the Consul bridge. Begin with `apply.py`."""
