"""The only validation rules for a proxy's configuration. Begin with `usable.py`. Sans-IO.

The API applies these rules to writes, and a cluster applies them to a peer's exports. `usable.py` does so
before a sidecar or an xDS client gets a configuration. An error message never shows a header's value.
"""
