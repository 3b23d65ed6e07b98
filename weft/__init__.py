"""Weft's shared `kernel`, its command line (`cli`), and generated protobuf code (`pb`)."""

__version__ = "0.2.0"
