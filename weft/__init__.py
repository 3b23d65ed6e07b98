"""The code that all top-level packages share: `kernel`, `proxy_rules`, `mesh_client` and the generated `pb`.

The other modules here only provide public names. Begin with `kernel/errors.py`.
"""

__version__ = "0.7.0.dev0"  # a build replaces it: see release/version.py
