"""Shows and applies the migration plans of `translators`; runs the Consul bridge. Begin with `apply.py`."""
