"""A sidecar's configuration. Begin with `snapshot`, which holds the part that the registry sends.

`options` holds the flags, and `state_dir` keeps a copy of the snapshot on disk.
"""
