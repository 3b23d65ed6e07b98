"""Weft's shared `kernel`, its command line (`cli`), and generated protobuf code (`pb`)."""

__version__ = "0.3.0.dev0"  # a build replaces it: see release/version.py
